// The callbacks of LLVM's SanitizerCoverage, which scripts/fuzz links. In Rust they would be instrumented themselves.
#include <stdint.h>

static _Thread_local uint64_t reached;

// Each edge of the control flow has a guard, which starts at zero.
void __sanitizer_cov_trace_pc_guard_init(uint32_t *start, uint32_t *end) {
    (void)start;
    (void)end;
}

void __sanitizer_cov_trace_pc_guard(uint32_t *guard) {
    if (!__atomic_load_n(guard, __ATOMIC_RELAXED)) {
        __atomic_store_n(guard, 1, __ATOMIC_RELAXED);
        reached++;
    }
}

// The number of edges that this thread was the first to reach.
uint64_t kindred_reached_edges(void) {
    return reached;
}
