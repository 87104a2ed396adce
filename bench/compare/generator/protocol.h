// How a write of the value 1 is sent, and its reply recognised. A connection has one request at a time.
#pragma once

#include "connection.h"
#include "options.h"

typedef enum { INCOMPLETE, ACKNOWLEDGED, REFUSED, BROKEN } Reply;

typedef struct {
    const char *name;
    // Sends the first bytes of a new connection. NULL if the protocol has none.
    bool (*send_preface)(Connection *connection);
    bool (*send_write)(Connection *connection, const Options *options, const char *key);
    // Consumes the input that it has understood.
    Reply (*take_reply)(Connection *connection);
} Protocol;

extern const Protocol HTTP;
extern const Protocol RESP;
extern const Protocol GRPC;
