#include "tally.h"

#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

void tally_acknowledge(Tally *tally, double latency_ms) {
    if (tally->acknowledged == tally->capacity) {
        tally->capacity = tally->capacity ? 2 * tally->capacity : 1 << 20;
        tally->latencies_ms = reallocarray(tally->latencies_ms, tally->capacity, sizeof(float));
        if (!tally->latencies_ms) {
            err(EXIT_FAILURE, "storing the latencies");
        }
    }
    tally->latencies_ms[tally->acknowledged++] = latency_ms;
}

static int ascending(const void *left, const void *right) {
    float difference = *(const float *)left - *(const float *)right;
    return (difference > 0) - (difference < 0);
}

static double percentile(const Tally *sorted, int percent) {
    return sorted->acknowledged ? sorted->latencies_ms[sorted->acknowledged * percent / 100] : 0;
}

void tally_print(Tally *tally, double seconds) {
    double processor_seconds = (double)clock() / CLOCKS_PER_SEC;
    if (tally->acknowledged) {
        qsort(tally->latencies_ms, tally->acknowledged, sizeof(float), ascending);
    }
    printf("{\"acknowledged\": %zu, ", tally->acknowledged);
    printf("\"failed\": %zu, ", tally->failed);
    printf("\"rate\": %.2f, ", tally->acknowledged / seconds);
    printf("\"p50_ms\": %.3f, ", percentile(tally, 50));
    printf("\"p99_ms\": %.3f, ", percentile(tally, 99));
    printf("\"pause_ms\": %.1f, ", tally->pause_ms);
    printf("\"pause_before_kill_ms\": %.1f, ", tally->pause_before_kill_ms);
    printf("\"recovered\": %s, ", tally->recovered ? "true" : "false");
    printf("\"client_cores\": %.3f}\n", processor_seconds / seconds);
}
