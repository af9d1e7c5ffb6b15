/* The sparse all-reduce: each peer sends some elements of its buffer, and all peers receive the merged result.
 *
 * The main use is training over slow networks: each peer sends only the largest values of its gradient, and adds the rest to the
 * next one. pcclMethodSparse (pccl/train.h) does this for whole training runs.
 *
 * The rules of pcclAllReduce for threads, tags and lost peers apply: a call succeeds at all survivors or at none, and after
 * pcclRankConnectionLost the survivors call again. */
#ifndef PCCL_SPARSE_H
#define PCCL_SPARSE_H

#include <pccl/pccl.h>

#ifdef __cplusplus
extern "C" {
#endif

/** The format of the values on the wire. Results have the same format, except that with 2 bits they have 4: their rounding errors
 * are not fed back. */
typedef enum pcclSparseValues_t {
    pcclSparseFloat = 0,   /**< float32; nothing is rounded */
    pcclSparseFloat16 = 1, /**< float16 with a common scale for each 4096 elements, so that nothing overflows */
    pcclSparse4Bits = 2,   /**< a sign and eight magnitudes between the smallest and the largest one of each 4096 elements */
    pcclSparse2Bits = 3    /**< four values for each 4096 elements: the means of the small and the large ones of each sign */
} pcclSparseValues_t;

/** The result of an element. An element that no peer has sent is 0. */
typedef enum pcclSparseMerge_t {
    pcclSparseSum = 0,
    pcclSparseMeanOfAll = 1,    /**< the sum, divided by the number of peers */
    pcclSparseMeanOfSenders = 2 /**< the sum, divided by the number of peers that sent the element */
} pcclSparseMerge_t;

/** One sparse all-reduce. Every member of the group passes the same values, except for `keep`. */
typedef struct pcclSparseDescriptor_t {
    size_t count; /**< elements of the whole buffer, at least 1 */
    uint64_t tag; /**< identifies the operation among those in flight at the same time */
    /** Without `positions`: the number of elements of each 4096 that are sent, those with the largest magnitudes. 0: 64. At most
     * 4096. */
    uint32_t keep;
    pcclSparseValues_t values; /**< the format on the wire */
    pcclSparseMerge_t merge;   /**< how the values of several peers become one */
} pcclSparseDescriptor_t;

/** The elements that one peer sends. Elements that are 0 are not sent. Zeroed: this peer sends nothing. */
typedef struct pcclSparseInput_t {
    const float *values;       /**< all elements of the buffer or, with `positions`, `entries` of them */
    const uint64_t *positions; /**< ascending, each once. NULL: the library selects the largest elements */
    size_t entries;            /**< the number of `positions`; ignored if they are NULL */
    /** Receives `values` minus what was sent, with the rounding errors: add it to the next input. As large as `values`, and can
     * be the same buffer. Unchanged after a failure. NULL if not wanted. */
    float *residual;
} pcclSparseInput_t;

/** Merges the elements that the peers send, and gives every peer the result with the same bits.
 *
 * The elements of a peer go to their owners, each of which merges a part of the buffer in the order of the ring and sends the
 * result to all. A peer therefore sends its own elements once, and never receives more than the whole buffer in the format of
 * `values`, however many peers there are.
 *
 * `values`, `residual` and `recvbuff` are all in host memory or all on one device; `positions` is in host memory. A device
 * selects and writes the elements itself, and only these are copied. The work that produces `values` must have ended.
 *
 * @param[in]  input       Unchanged, except for `residual` after a success.
 * @param[out] recvbuff    Room for `descriptor->count` elements. Must not overlap the buffers of `input`.
 * Undefined after a failure.
 * @param[in]  descriptor  The operation.
 * @param[out] report      NULL if not wanted.
 * @retval pcclRankConnectionLost  A peer was lost. Call again.
 * @retval pcclTooFewPeers         This peer is alone in its group; nothing was changed. Wait for peers.
 * @retval pcclInvalidUsage        Members pass different descriptors, or a peer has sent invalid data; pcclGetLastError names it.
 * @retval pcclInvalidArgument     An argument is invalid. At every member: a value that some member sends is infinite or NaN.
 * Other codes are those of pcclAllReduce. Blocks. Source: SparseLoCo (arXiv 2508.15706). */
PCCL_EXPORT pcclResult_t pcclSparseAllReduce(const pcclSparseInput_t *input, float *recvbuff,
                                             const pcclSparseDescriptor_t *descriptor, const pcclComm_t *communicator,
                                             pcclReduceReport_t *report);

/** Starts pcclSparseAllReduce and returns. `input` and `descriptor` are copied, and `positions` is not used any more. The library
 * owns the other buffers until pcclAwaitAsyncReduce or pcclAwaitAsyncReduceWithReport returns.
 * @param[out] reduce_handle_out  Plain data. Await it exactly once, from any thread. Set only if the launch succeeds. */
PCCL_EXPORT pcclResult_t pcclSparseAllReduceAsync(const pcclSparseInput_t *input, float *recvbuff,
                                                  const pcclSparseDescriptor_t *descriptor, const pcclComm_t *communicator,
                                                  pcclAsyncReduceOp_t *reduce_handle_out);

/** As pcclSparseAllReduce, with `on_peer_loss` and `membership` of the options.
 *
 * With pcclLossPolicyRepair, a loss does not fail the call: the survivors merge their packed elements again. The whole result
 * then contains exactly the `world_size` peers of the report, so all merges support it, including sums.
 * @param[in] options  NULL: the defaults.
 * @retval pcclInvalidArgument  `error_feedback`, `factor`, `algorithm` or a stream is set. */
PCCL_EXPORT pcclResult_t pcclSparseAllReduceWithOptions(const pcclSparseInput_t *input, float *recvbuff,
                                                        const pcclSparseDescriptor_t *descriptor,
                                                        const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                                        pcclReduceReport_t *report);

/** As pcclSparseAllReduceAsync, with the options of pcclSparseAllReduceWithOptions, which are copied. */
PCCL_EXPORT pcclResult_t pcclSparseAllReduceAsyncWithOptions(const pcclSparseInput_t *input, float *recvbuff,
                                                             const pcclSparseDescriptor_t *descriptor,
                                                             const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                                             pcclAsyncReduceOp_t *reduce_handle_out);

#ifdef __cplusplus
}
#endif

#endif
