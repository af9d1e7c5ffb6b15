// C functions of the simulated device, for tests in any language. libpccl_simulated_device.so has them and the driver.
//
// The memory of a simulated device cannot be touched by the program: a stray read or write is a segmentation fault. Copies and
// kernels run later, in the order of their queue, on a thread, after random delays. So a missing wait gives a wrong result.
//
// Each stream has a simulated clock. Bytes move at 4 TB/s in the device's memory and at 55 GB/s over the bus, and each launch,
// copy or event takes 10 microseconds more, as on an H200. A host function counts with its real time. A stream that waits for
// another one takes the later of their times. Pinning takes 0.6 s of real time for each GiB.
//
// PCCL_SIMULATED_DEVICES is the number of devices (2), PCCL_SIMULATED_DELAY_US the longest delay (200) and PCCL_SIMULATED_SEED
// the seed of the delays (1). All functions: any thread.
#pragma once

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define PCCL_SIM_EXPORT __attribute__((visibility("default")))

/** Returns memory of a device, or with device -1 pinned host memory. NULL: an allocation failed, or was made to fail. */
PCCL_SIM_EXPORT void *pccl_sim_allocate(int device, size_t bytes);
/** Frees memory from pccl_sim_allocate(). */
PCCL_SIM_EXPORT void pccl_sim_free(void *address);
/** Copy at once between the program's memory and a range of a device. Return 0, or -1 if the range is not inside one allocation.
 */
PCCL_SIM_EXPORT int pccl_sim_write(void *to_device, const void *from, size_t bytes);
PCCL_SIM_EXPORT int pccl_sim_read(void *to, const void *from_device, size_t bytes);

/** A stream of the program, to be passed to PCCL as a cudaStream_t is. Destroying it waits for its work. */
PCCL_SIM_EXPORT void *pccl_sim_stream_create(void);
PCCL_SIM_EXPORT void pccl_sim_stream_destroy(void *stream);
/** Copies `from` now, and writes it to the device when the stream gets there, at least `delay_us` later. */
PCCL_SIM_EXPORT void pccl_sim_stream_write(void *stream, void *to_device, const void *from, size_t bytes, unsigned delay_us);
/** Reads a range of a device when the stream gets there. `to` is complete after pccl_sim_stream_wait(). */
PCCL_SIM_EXPORT void pccl_sim_stream_read(void *stream, void *to, const void *from_device, size_t bytes);
/** Waits for the work that the stream holds now. */
PCCL_SIM_EXPORT void pccl_sim_stream_wait(void *stream);
/** Waits for the work that the stream holds now, and returns the simulated seconds that PCCL's work has cost the stream. */
PCCL_SIM_EXPORT double pccl_sim_stream_clock(void *stream);

typedef enum pccl_sim_step_t {
    pccl_sim_allocation = 0,        /**< memory of a device */
    pccl_sim_pinned_allocation = 1, /**< pinned host memory */
    pccl_sim_work = 2               /**< a copy or a kernel of PCCL's queues; that queue has then failed */
} pccl_sim_step_t;
/** The step after `more` further steps of this kind fails, once. A negative number: none fails. */
PCCL_SIM_EXPORT void pccl_sim_fail_next(pccl_sim_step_t step, int more);
/** From now on, each kernel of PCCL first waits this long in real time, as behind a kernel of the program. Copies do not. */
PCCL_SIM_EXPORT void pccl_sim_delay_kernels(unsigned delay_us);
/** Kills this process when a copy or a kernel changes the 8 bytes at this address of a device. */
PCCL_SIM_EXPORT void pccl_sim_kill_at(const void *address);

typedef enum pccl_sim_figure_t {
    pccl_sim_device_bytes = 0,     /**< allocated on all devices now */
    pccl_sim_pinned_bytes = 1,     /**< allocated as pinned host memory now */
    pccl_sim_most_pinned = 2,      /**< the most that was allocated as pinned host memory at any time */
    pccl_sim_bytes_to_device = 3,  /**< copied from host memory to devices by PCCL's queues since the start */
    pccl_sim_bytes_to_host = 4,    /**< copied from devices to host memory by PCCL's queues since the start */
    pccl_sim_copies_to_device = 5, /**< the number of those copies */
    pccl_sim_copies_to_host = 6,
    pccl_sim_launches = 7 /**< kernels that have run since the start */
} pccl_sim_figure_t;
PCCL_SIM_EXPORT uint64_t pccl_sim_figure(pccl_sim_figure_t figure);

#ifdef __cplusplus
}
#endif
