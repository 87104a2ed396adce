// HTTP/1.1, for tumen and Restate.

#include "protocol.h"

#include <stdlib.h>
#include <string.h>

static bool send_write(Connection *connection, const Options *options, const char *key) {
    return connection_print(connection,
                            "%s%s%s HTTP/1.1\r\n"
                            "Host: 127.0.0.1\r\n"
                            "Content-Type: application/json\r\n"
                            "Content-Length: 1\r\n"
                            "\r\n"
                            "1",
                            options->before_key, key, options->after_key);
}

static const char *header_value(const char *head, const char *head_end, const char *name) {
    const char *found = strcasestr(head, name);
    return found && found < head_end ? found + strlen(name) : NULL;
}

static bool is_complete(const char *response, size_t length) {
    const char *head_end = strstr(response, "\r\n\r\n");
    if (!head_end) {
        return false;
    }
    const char *body = head_end + strlen("\r\n\r\n");
    const char *body_length = header_value(response, head_end, "\ncontent-length:");
    if (body_length) {
        return response + length - body >= atol(body_length);
    }
    bool is_chunked = header_value(response, head_end, "\ntransfer-encoding:");
    return !is_chunked || strstr(head_end, "\r\n0\r\n\r\n");
}

static Reply take_reply(Connection *connection) {
    if (!is_complete(connection->input, connection->length)) {
        return INCOMPLETE;
    }
    connection->length = 0;
    return connection->input[strlen("HTTP/1.1 ")] == '2' ? ACKNOWLEDGED : REFUSED;
}

const Protocol HTTP = {"http", NULL, send_write, take_reply};
