// The figures of one run.
#pragma once

#include <stdbool.h>
#include <stddef.h>

typedef struct {
    size_t acknowledged;
    // Writes that were sent, and then refused or never answered. They may have been stored.
    size_t failed;
    // The longest time between two acknowledgements on one connection.
    double pause_ms;
    double pause_before_kill_ms;
    // Whether all connections were served steadily again after the kill.
    bool recovered;
    // One for each acknowledged write.
    float *latencies_ms;
    size_t capacity;
} Tally;

void tally_acknowledge(Tally *tally, double latency_ms);
// Prints JSON, with the rate, the percentiles, and the share of a core that this program has used.
void tally_print(Tally *tally, double seconds);
