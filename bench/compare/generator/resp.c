// Valkey's protocol. A write is `INCR key` and `WAIT 1 0` in one packet, so that two of three nodes have it.

#include "protocol.h"

#include <stdlib.h>
#include <string.h>

static bool send_write(Connection *connection, const Options *options, const char *key) {
    (void)options;
    return connection_print(connection,
                            "*2\r\n$4\r\nINCR\r\n$%zu\r\n%s\r\n"
                            "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n",
                            strlen(key), key);
}

// Each command returns one line: a number after a colon, or an error.
static Reply take_reply(Connection *connection) {
    const char *counter = connection->input;
    const char *line_end = strchr(counter, '\n');
    if (!line_end || !strchr(line_end + 1, '\n')) {
        return INCOMPLETE;
    }
    const char *replicas = line_end + 1;
    connection->length = 0;
    return counter[0] == ':' && replicas[0] == ':' && atoi(replicas + 1) >= 1 ? ACKNOWLEDGED : REFUSED;
}

const Protocol RESP = {"resp", NULL, send_write, take_reply};
