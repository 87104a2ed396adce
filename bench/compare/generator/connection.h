// A TCP connection on loopback. Functions return false if it has failed.
#pragma once

#include <stdbool.h>
#include <stddef.h>

typedef struct {
    bool is_open;
    int socket;
    // For gRPC: the number of calls, and whether the last one has returned a message.
    unsigned calls;
    bool has_message;
    // Received bytes that are not consumed yet. A zero byte follows them.
    size_t length;
    char input[16384];
} Connection;

bool connection_open(Connection *connection, int port);
void connection_close(Connection *connection);
bool connection_send(Connection *connection, const void *bytes, size_t length);
bool connection_print(Connection *connection, const char *format, ...) __attribute__((format(printf, 2, 3)));
// Appends to `input`. The socket must be readable.
bool connection_receive(Connection *connection);
