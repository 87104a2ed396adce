// The load generator: one thread for all connections, with one write at a time on each.
// It shares the cores with the servers, so a write costs it little more than one `send` and one `recv`.
// All times are milliseconds.

#include "protocol.h"
#include "tally.h"

#include <err.h>
#include <math.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>

enum {
    RETRY_DELAY = 2,
    TIMEOUT_CHECK_INTERVAL = 50,
    KILL_AFTER = 1000,
    // A failover can pause writes more than once. It is over when no client has stalled for STEADY_FOR.
    STALLED_AFTER = 500,
    STEADY_FOR = 1500,
};

typedef struct {
    int port_index;
    bool awaits_reply;
    double sent_at;
    double acknowledged_at;
    double next_write_at;
    Connection connection;
} Client;

typedef struct {
    Options options;
    const Protocol *protocol;
    int epoll;
    int keys_filled;
    double started_at;
    // Zero until the kill.
    double killed_at;
    double stalled_at;
    Tally tally;
    Client clients[CONNECTIONS_MAX];
} Run;

static double clock_ms(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

static const Protocol *protocol_named(const char *name) {
    const Protocol *protocols[] = {&HTTP, &RESP, &GRPC, NULL};
    for (const Protocol **protocol = protocols; *protocol; protocol++) {
        if (strcmp(name, (*protocol)->name) == 0) {
            return *protocol;
        }
    }
    errx(EXIT_FAILURE, "there is no protocol %s", name);
}

static bool ensure_connected(Run *run, Client *client) {
    if (client->connection.is_open) {
        return true;
    }
    if (!connection_open(&client->connection, run->options.ports[client->port_index])) {
        return false;
    }
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = client};
    if (epoll_ctl(run->epoll, EPOLL_CTL_ADD, client->connection.socket, &event) != 0) {
        err(EXIT_FAILURE, "epoll_ctl");
    }
    return !run->protocol->send_preface || run->protocol->send_preface(&client->connection);
}

static void switch_node(Run *run, Client *client) {
    connection_close(&client->connection);
    client->port_index = (client->port_index + 1) % run->options.port_count;
}

static int next_key(Run *run, const Client *client) {
    switch (run->options.pattern) {
    case FILL:
        return run->keys_filled++;
    case FAILOVER:
        return (client - run->clients) % run->options.keys;
    default:
        return lrand48() % run->options.keys;
    }
}

static bool send_write(Run *run, Client *client) {
    char key[16];
    snprintf(key, sizeof key, "k%05d", next_key(run, client));
    return run->protocol->send_write(&client->connection, &run->options, key);
}

static void start_write(Run *run, Client *client) {
    client->sent_at = clock_ms();
    if (ensure_connected(run, client) && send_write(run, client)) {
        client->awaits_reply = true;
    } else {
        switch_node(run, client);
        client->next_write_at = client->sent_at + RETRY_DELAY;
    }
}

static void end_write(Run *run, Client *client, Reply reply) {
    double now = clock_ms();
    client->awaits_reply = false;
    if (reply != ACKNOWLEDGED) {
        run->tally.failed++;
        client->next_write_at = client->sent_at + fmax(run->options.interval_ms, RETRY_DELAY);
        return;
    }
    tally_acknowledge(&run->tally, now - client->sent_at);
    double *longest = run->killed_at ? &run->tally.pause_ms : &run->tally.pause_before_kill_ms;
    *longest = fmax(*longest, now - client->acknowledged_at);
    client->acknowledged_at = now;
    client->next_write_at = client->sent_at + run->options.interval_ms;
}

static void handle_reply(Run *run, Client *client, Reply reply) {
    if (reply != INCOMPLETE && client->awaits_reply) {
        end_write(run, client, reply);
    }
    if (reply == BROKEN || (reply == REFUSED && run->options.pattern == FAILOVER)) {
        switch_node(run, client);
    }
}

static bool has_more_writes(const Run *run, double now) {
    bool has_time = now < run->started_at + run->options.seconds * 1000;
    return has_time && run->keys_filled < run->options.keys && !run->tally.recovered;
}

// Abandons late writes and starts those that are due. Returns the number of clients that await a reply.
static int advance_clients(Run *run, double now) {
    int awaiting = 0;
    for (int i = 0; i < run->options.connections; i++) {
        Client *client = &run->clients[i];
        if (client->awaits_reply && now - client->sent_at > run->options.timeout_ms) {
            handle_reply(run, client, BROKEN);
        }
        if (!client->awaits_reply && now >= client->next_write_at && has_more_writes(run, now)) {
            start_write(run, client);
        }
        awaiting += client->awaits_reply;
    }
    return awaiting;
}

static void advance_failover(Run *run, double now) {
    if (now < run->started_at + KILL_AFTER || !has_more_writes(run, now)) {
        return;
    }
    if (!run->killed_at) {
        if (kill(run->options.victim, SIGKILL) != 0) {
            err(EXIT_FAILURE, "kill");
        }
        run->killed_at = now;
    }
    for (int i = 0; i < run->options.connections; i++) {
        double acknowledged_at = run->clients[i].acknowledged_at;
        if (acknowledged_at <= run->killed_at || now - acknowledged_at > run->options.interval_ms + STALLED_AFTER) {
            run->stalled_at = now;
        }
    }
    run->tally.recovered = now > run->stalled_at + STEADY_FOR;
}

static void receive_replies(Run *run, int wait) {
    struct epoll_event events[CONNECTIONS_MAX];
    int count = epoll_wait(run->epoll, events, CONNECTIONS_MAX, wait);
    for (int i = 0; i < count; i++) {
        Client *client = events[i].data.ptr;
        Connection *connection = &client->connection;
        handle_reply(run, client, connection_receive(connection) ? run->protocol->take_reply(connection) : BROKEN);
    }
}

static void start_clients(Run *run) {
    int count = run->options.connections;
    for (int i = 0; i < count; i++) {
        run->clients[i].port_index = i % run->options.port_count;
        ensure_connected(run, &run->clients[i]);
    }
    run->started_at = clock_ms();
    for (int i = 0; i < count; i++) {
        run->clients[i].acknowledged_at = run->started_at;
        // Spread over the interval, the writes don't arrive in bursts.
        run->clients[i].next_write_at = run->started_at + run->options.interval_ms * i / count;
    }
}

int main(int argc, char **argv) {
    (void)argc;
    static Run run;
    run.options = options_parse(argv + 1);
    run.protocol = protocol_named(run.options.protocol);
    run.epoll = epoll_create1(0);
    srand48(run.options.connections);
    start_clients(&run);

    bool is_failover = run.options.pattern == FAILOVER;
    for (;;) {
        double now = clock_ms();
        if (is_failover) {
            advance_failover(&run, now);
        }
        int awaiting = advance_clients(&run, now);
        if (awaiting == 0 && !has_more_writes(&run, now)) {
            break;
        }
        bool has_timers = is_failover || awaiting < run.options.connections;
        receive_replies(&run, has_timers ? 1 : TIMEOUT_CHECK_INTERVAL);
    }
    tally_print(&run.tally, (clock_ms() - run.started_at) / 1000);
    return EXIT_SUCCESS;
}
