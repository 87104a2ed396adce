// The command line: one `name=value` for each field. load.py writes it.
#pragma once

#include <sys/types.h>

enum { CONNECTIONS_MAX = 64, PORTS_MAX = 8 };

typedef enum {
    FILL,     // Writes each key once.
    RANDOM,   // Writes random keys.
    FAILOVER, // Each connection writes a key of its own, and the victim is killed.
} Pattern;

typedef struct {
    const char *protocol;
    // For HTTP, the method and the path around the key.
    const char *before_key;
    const char *after_key;
    Pattern pattern;
    // On loopback. The connections are spread over them, and take the next port after a failure.
    int ports[PORTS_MAX];
    int port_count;
    int connections;
    int keys;
    // No write starts after this time.
    double seconds;
    // A write without a reply is abandoned after this time.
    double timeout_ms;
    // The least time between the starts of two writes on one connection.
    double interval_ms;
    pid_t victim;
} Options;

// Ends the program if an option is missing or out of range.
Options options_parse(char **arguments);
