// As much of HTTP/2 (RFC 9113), HPACK (RFC 7541) and protobuf as etcd's `Put` needs.

#include "protocol.h"

#include <assert.h>
#include <stdint.h>
#include <string.h>

typedef enum { DATA = 0, HEADERS = 1, SETTINGS = 4, PING = 6, GOAWAY = 7, WINDOW_UPDATE = 8 } FrameType;
enum { END_STREAM = 1, ACK = 1, END_HEADERS = 4 };
enum { FRAME_HEADER_LENGTH = 9, WINDOW_BYTES = 0x70000000 };
// HPACK: the two forms of a header, and positions in its table.
enum { FROM_TABLE = 0x80, ADD_TO_TABLE = 0x40 };
enum {
    AUTHORITY = 1,
    METHOD_POST = 3,
    PATH = 4,
    SCHEME_HTTP = 6,
    CONTENT_TYPE = 31,
    NEWEST_ADDED = 62,
    OLDEST_ADDED = 65
};
// The tags of the fields of `PutRequest`.
enum { KEY_TAG = 0x0a, VALUE_TAG = 0x12 };

typedef struct {
    size_t length;
    uint8_t bytes[256];
} Buffer;

static void put_bytes(Buffer *buffer, const void *bytes, size_t length) {
    assert(buffer->length + length <= sizeof buffer->bytes);
    memcpy(buffer->bytes + buffer->length, bytes, length);
    buffer->length += length;
}

static void put_byte(Buffer *buffer, uint8_t byte) {
    put_bytes(buffer, &byte, 1);
}

static void put_big_endian(Buffer *buffer, uint32_t number, int width) {
    for (int byte = width - 1; byte >= 0; byte--) {
        put_byte(buffer, number >> (8 * byte));
    }
}

// Below 127 bytes, HPACK and protobuf encode a text alike.
static void put_text(Buffer *buffer, const char *text) {
    put_byte(buffer, strlen(text));
    put_bytes(buffer, text, strlen(text));
}

static void put_field(Buffer *buffer, uint8_t tag, const char *text) {
    put_byte(buffer, tag);
    put_text(buffer, text);
}

static void put_frame_header(Buffer *buffer, FrameType type, uint8_t flags, uint32_t stream, size_t length) {
    put_big_endian(buffer, length, 3);
    put_byte(buffer, type);
    put_byte(buffer, flags);
    put_big_endian(buffer, stream, 4);
}

static bool send_preface(Connection *connection) {
    Buffer buffer = {0};
    const char *preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    put_bytes(&buffer, preface, strlen(preface));
    put_frame_header(&buffer, SETTINGS, 0, 0, 0);
    // This window lasts for tens of millions of replies, so it is never renewed.
    put_frame_header(&buffer, WINDOW_UPDATE, 0, 0, sizeof(uint32_t));
    put_big_endian(&buffer, WINDOW_BYTES, sizeof(uint32_t));
    return connection_send(connection, buffer.bytes, buffer.length);
}

// The first request adds its headers to the table, and the others refer to them.
static void put_headers(Buffer *buffer, uint32_t stream) {
    Buffer headers = {0};
    put_byte(&headers, FROM_TABLE | METHOD_POST);
    put_byte(&headers, FROM_TABLE | SCHEME_HTTP);
    if (stream == 1) {
        put_field(&headers, ADD_TO_TABLE | PATH, "/etcdserverpb.KV/Put");
        put_field(&headers, ADD_TO_TABLE | AUTHORITY, "127.0.0.1");
        put_field(&headers, ADD_TO_TABLE | CONTENT_TYPE, "application/grpc");
        put_field(&headers, ADD_TO_TABLE, "te");
        put_text(&headers, "trailers");
    } else {
        for (int position = OLDEST_ADDED; position >= NEWEST_ADDED; position--) {
            put_byte(&headers, FROM_TABLE | position);
        }
    }
    put_frame_header(buffer, HEADERS, END_HEADERS, stream, headers.length);
    put_bytes(buffer, headers.bytes, headers.length);
}

static void put_message(Buffer *buffer, uint32_t stream, const char *key) {
    Buffer message = {0};
    put_field(&message, KEY_TAG, key);
    put_field(&message, VALUE_TAG, "1");
    uint8_t is_compressed = false;
    put_frame_header(buffer, DATA, END_STREAM, stream, sizeof is_compressed + sizeof(uint32_t) + message.length);
    put_byte(buffer, is_compressed);
    put_big_endian(buffer, message.length, sizeof(uint32_t));
    put_bytes(buffer, message.bytes, message.length);
}

static bool send_write(Connection *connection, const Options *options, const char *key) {
    (void)options;
    Buffer request = {0};
    // A client's streams have odd numbers.
    uint32_t stream = 2 * connection->calls + 1;
    connection->calls++;
    put_headers(&request, stream);
    put_message(&request, stream, key);
    connection->has_message = false;
    return connection_send(connection, request.bytes, request.length);
}

static bool acknowledge(Connection *connection, FrameType type, const uint8_t *payload, size_t length) {
    Buffer frame = {0};
    put_frame_header(&frame, type, ACK, 0, length);
    put_bytes(&frame, payload, length);
    return connection_send(connection, frame.bytes, frame.length);
}

static Reply handle_frame(Connection *connection, const uint8_t *frame, size_t payload_length) {
    FrameType type = frame[3];
    uint8_t flags = frame[4];
    const uint8_t *payload = frame + FRAME_HEADER_LENGTH;
    switch (type) {
    case DATA:
        connection->has_message |= payload_length > 0;
        return INCOMPLETE;
    case HEADERS:
        if (!(flags & END_STREAM)) {
            return INCOMPLETE;
        }
        // A failed call has trailers and no message, so the status needs no decoding.
        return connection->has_message ? ACKNOWLEDGED : REFUSED;
    case SETTINGS:
        return (flags & ACK) || acknowledge(connection, type, payload, 0) ? INCOMPLETE : BROKEN;
    case PING:
        return (flags & ACK) || acknowledge(connection, type, payload, payload_length) ? INCOMPLETE : BROKEN;
    case GOAWAY:
        return BROKEN;
    default:
        return INCOMPLETE;
    }
}

static Reply take_reply(Connection *connection) {
    Reply reply = INCOMPLETE;
    const uint8_t *frame = (const uint8_t *)connection->input;
    while (connection->length >= FRAME_HEADER_LENGTH && reply != BROKEN) {
        size_t payload_length = frame[0] << 16 | frame[1] << 8 | frame[2];
        size_t frame_length = FRAME_HEADER_LENGTH + payload_length;
        if (connection->length < frame_length) {
            break;
        }
        Reply of_frame = handle_frame(connection, frame, payload_length);
        if (of_frame != INCOMPLETE) {
            reply = of_frame;
        }
        frame += frame_length;
        connection->length -= frame_length;
    }
    memmove(connection->input, frame, connection->length);
    return reply;
}

const Protocol GRPC = {"grpc", send_preface, send_write, take_reply};
