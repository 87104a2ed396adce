#include "options.h"

#include <err.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>

static char *text(char **arguments, const char *name) {
    size_t length = strlen(name);
    for (char **argument = arguments; *argument; argument++) {
        if (strncmp(*argument, name, length) == 0 && (*argument)[length] == '=') {
            return *argument + length + 1;
        }
    }
    errx(EXIT_FAILURE, "the option %s is missing", name);
}

static double number(char **arguments, const char *name, int min, int max) {
    char *rest;
    double value = strtod(text(arguments, name), &rest);
    if (*rest || !(min <= value && value <= max)) {
        errx(EXIT_FAILURE, "%s must be between %d and %d", name, min, max);
    }
    return value;
}

static Pattern pattern_named(const char *name) {
    const char *names[] = {[FILL] = "fill", [RANDOM] = "random", [FAILOVER] = "failover"};
    for (Pattern pattern = FILL; pattern <= FAILOVER; pattern++) {
        if (strcmp(name, names[pattern]) == 0) {
            return pattern;
        }
    }
    errx(EXIT_FAILURE, "there is no pattern %s", name);
}

Options options_parse(char **arguments) {
    Options options = {
        .protocol = text(arguments, "protocol"),
        .before_key = text(arguments, "before_key"),
        .after_key = text(arguments, "after_key"),
        .pattern = pattern_named(text(arguments, "pattern")),
        .connections = number(arguments, "connections", 1, CONNECTIONS_MAX),
        .keys = number(arguments, "keys", 1, INT_MAX),
        .seconds = number(arguments, "seconds", 1, INT_MAX),
        .timeout_ms = number(arguments, "timeout_ms", 1, INT_MAX),
        .interval_ms = number(arguments, "interval_ms", 0, INT_MAX),
    };
    if (options.pattern == FAILOVER) {
        // Lower numbers mean init, or whole groups of processes.
        options.victim = number(arguments, "victim", 2, INT_MAX);
    }
    for (char *ports = text(arguments, "ports"); ports;) {
        if (options.port_count == PORTS_MAX) {
            errx(EXIT_FAILURE, "there are more than %d ports", PORTS_MAX);
        }
        options.ports[options.port_count++] = atoi(strsep(&ports, ","));
    }
    return options;
}
