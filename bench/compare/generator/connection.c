#include "connection.h"

#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

bool connection_open(Connection *connection, int port) {
    *connection = (Connection){.is_open = true, .socket = socket(AF_INET, SOCK_STREAM, 0)};
    int on = 1;
    if (connection->socket < 0 || setsockopt(connection->socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0) {
        err(EXIT_FAILURE, "socket");
    }
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    if (connect(connection->socket, (struct sockaddr *)&address, sizeof address) != 0) {
        connection_close(connection);
    }
    return connection->is_open;
}

void connection_close(Connection *connection) {
    if (connection->is_open) {
        close(connection->socket);
    }
    connection->is_open = false;
}

bool connection_send(Connection *connection, const void *bytes, size_t length) {
    return send(connection->socket, bytes, length, MSG_NOSIGNAL) == (ssize_t)length;
}

bool connection_print(Connection *connection, const char *format, ...) {
    char text[1024];
    va_list arguments;
    va_start(arguments, format);
    size_t length = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    return length < sizeof text && connection_send(connection, text, length);
}

bool connection_receive(Connection *connection) {
    size_t room = sizeof connection->input - 1 - connection->length;
    ssize_t received = recv(connection->socket, connection->input + connection->length, room, MSG_DONTWAIT);
    if (received <= 0) {
        return false;
    }
    connection->length += received;
    connection->input[connection->length] = '\0';
    return true;
}
