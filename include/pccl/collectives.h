/* The collectives other than the all-reduce, whose rules of threads, tags and lost peers apply to all of them: a call succeeds at
 * all survivors or at none, and after pcclRankConnectionLost the survivors call again.
 *
 * Broadcast, reduce, gather and scatter have a *root*, which is named by its peer id: a rank would shift when a peer is lost.
 *
 * Gather, scatter and all-to-all move *parts* of buffers, each of which belongs to a peer. pcclGetParts makes equal parts; a
 * program can give each its own place and size. If the members have changed since, the call fails at every member with
 * pcclRankConnectionLost before it moves any data: call pcclGetParts again.
 *
 * Reduce-scatter and all-gather. Each peer owns one part of a buffer, its *shard*, and works on that part only.
 *
 * The main use is a sharded outer step: reduce-scatter the pseudo-gradients, make an optimizer step on the own shard, all-gather
 * the parameters. The two calls together move as many bytes as one all-reduce, and each peer keeps 1/N of the optimizer's state.
 *
 * Shards and lost peers. A shard belongs to a membership. Both calls take the shard that the caller works on. If the members have
 * changed since pcclGetShard returned it, the call fails at every member with pcclRankConnectionLost before it moves any data. A
 * program must therefore follow these rules:
 *   - Call pcclGetShard and pass its answer to both calls. After any pcclRankConnectionLost, call pcclGetShard again and
 *     *restart from the reduce-scatter*. A lost peer took its shard of the result with it, even if the reduce-scatter itself had
 *     succeeded.
 *   - Keep the input of the step until the all-gather has succeeded: the pseudo-gradients, and the parameters (gather into
 *     another buffer). The all-gather succeeds at all survivors or at none, so either all of them have made the step or none has.
 *   - Optimizer state for the shards of lost peers is lost. To rebuild the rest, each survivor places its old shard in a buffer
 *     of zeros, and one pcclAllReduce with pcclSum combines these buffers. Cut the result into the new shards. The elements of
 *     lost shards are zero unless the program has a copy of them.
 *
 * A shard changes only when the members change. It does not change with pcclOptimizeTopology, with a connection that is
 * reestablished, with pcclAbort, or when the master restarts. */
#ifndef PCCL_COLLECTIVES_H
#define PCCL_COLLECTIVES_H

#include <pccl/pccl.h>

#ifdef __cplusplus
extern "C" {
#endif

/** One peer's part of a buffer. Plain data. */
typedef struct pcclShard_t {
    /** Index of its first element in the whole buffer. From pcclGetShard: a multiple of 256, or the end of the buffer. */
    uint64_t first;
    /** Its size in elements. From pcclGetShard: 0 if the buffer has fewer parts of 256 elements than the group has peers. */
    uint64_t elements;
    uint64_t membership; /**< identifies the members that share the buffer; differs for different members */
    uint32_t world_size; /**< number of these members */
    /** This peer's position among them, from 0, in the order of joining or of pcclSetMemberOrder. Shards are in rank order. */
    uint32_t rank;
} pcclShard_t;

/** Returns this peer's shard of a buffer of `count` elements for the present members. Does not communicate. Thread-safe.
 *
 * @param[in]  count      Elements of the whole buffer, at least 1. The element type does not matter.
 * @param[out] shard_out  The shard. Valid until the members change.
 * @retval pcclInvalidUsage     Not connected. Call pcclConnect first.
 * @retval pcclInvalidArgument  An argument is NULL or `count` is 0. */
PCCL_EXPORT pcclResult_t pcclGetShard(const pcclComm_t *communicator, size_t count, pcclShard_t *shard_out);

/** Defines the order of the members: of their shards (pcclShard_t::rank), and of the parts of pcclGetParts. Every member passes
 * the same list. It replaces the order of joining, and applies to calls that begin later. Members that are not in the list come
 * last, in the order of joining. Does not communicate. A peer that connects again must repeat the call.
 * @param[in] members  `count` ids. NULL with a count of 0: the order of joining.
 * @retval pcclInvalidUsage     Not connected. Call pcclConnect first.
 * @retval pcclInvalidArgument  `members` is NULL, or has an id of another run. */
PCCL_EXPORT pcclResult_t pcclSetMemberOrder(const pcclComm_t *communicator, const pcclPeerId_t *members, size_t count);

/** As pcclGetShard, for shards that all have `count` / N elements and can begin at any element. `count` is a multiple of N, the
 * number of members. Every member calls this one, or every member calls pcclGetShard.
 * @retval pcclInvalidArgument  As in pcclGetShard; or `count` is not a multiple of the number of members. */
PCCL_EXPORT pcclResult_t pcclGetEqualShard(const pcclComm_t *communicator, size_t count, pcclShard_t *shard_out);

/** Combines one buffer per peer of the group, element by element, and gives each peer its shard of the result.
 *
 * The rules of pcclAllReduce apply: threads, tags, lost peers, and what all members must pass identically. The result has the
 * same bits as that of pcclAllReduce if neither is quantized and the ring is in rank order. All collectives share one set of
 * tags. If members make different calls with one tag, the calls fail with pcclInvalidUsage and pcclGetLastError names the
 * difference.
 *
 * @param[in]  sendbuff    `descriptor->count` elements. Unchanged after a failure.
 * @param[out] recvbuff    Room for `shard->elements` elements; may be NULL if that is 0. In place, it is `sendbuff` +
 * `shard->first` elements; otherwise it must not overlap `sendbuff`. After a failure it is undefined unless in place.
 * @param[in]  descriptor  Describes the whole buffer. All types and operators; quantization as in pcclAllReduce.
 * @param[in]  shard       From pcclGetShard with the same count.
 * @param[in]  options     NULL for the defaults. Error feedback works as in pcclAllReduce. pcclLossPolicyRepair is not supported.
 *                         pcclAlgorithmDirect is replaced by pcclAlgorithmOneHop, which sends each part straight to its owner.
 * The library chooses pcclAlgorithmOneHop for small buffers.
 * @param[out] report      NULL if not wanted.
 * @retval pcclRankConnectionLost  A peer was lost, or `shard` belongs to an earlier membership. Call pcclGetShard, then call
 * again.
 * @retval pcclTooFewPeers         This peer is alone in its group; nothing was changed. The whole buffer is its shard.
 * @retval pcclInvalidArgument     As in pcclAllReduce; or `shard` does not belong to a buffer of `descriptor->count` elements; or
 * `options` asks for pcclLossPolicyRepair. Other codes are those of pcclAllReduce. Blocks. If a member reads more slowly than its
 * predecessor in the ring sends, partial results are held in memory, at most as many bytes as the buffer has
 * (pcclAlgorithmOneHop: 16 MiB). Source: Patarasuk and Yuan 2009, sec. 3. */
PCCL_EXPORT pcclResult_t pcclReduceScatter(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                           const pcclShard_t *shard, const pcclReduceOptions_t *options,
                                           const pcclComm_t *communicator, pcclReduceReport_t *report);

/** Starts pcclReduceScatter and returns. `shard` and `options` are copied. The library owns the buffers until
 * pcclAwaitAsyncReduce or pcclAwaitAsyncReduceWithReport returns.
 * @param[out] reduce_handle_out  Plain data. Await it exactly once, from any thread. Set only if the launch succeeds. */
PCCL_EXPORT pcclResult_t pcclReduceScatterAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                                const pcclShard_t *shard, const pcclReduceOptions_t *options,
                                                const pcclComm_t *communicator, pcclAsyncReduceOp_t *reduce_handle_out);

/** Gives every peer the shards of all peers: a buffer of `descriptor->count` elements with the same bits at every peer.
 *
 * @param[in]  sendbuff    `shard->elements` elements, this peer's shard; may be NULL if that is 0. Unchanged after a failure.
 * @param[out] recvbuff    Room for `descriptor->count` elements. In place, `sendbuff` is `recvbuff` + `shard->first` elements;
 * otherwise the two must not overlap. After a failure everything outside this peer's shard is undefined.
 * @param[in]  descriptor  Describes the whole buffer; `op` is ignored. If quantized, each shard is rounded once, and its owner
 * receives in `recvbuff` the same rounded values as the others. In place, they replace the values that it passed.
 * @param[in]  shard       From pcclGetShard with the same count.
 * @param[in]  options     NULL for the defaults. Error feedback and pcclLossPolicyRepair are not supported.
 * @param[out] report      NULL if not wanted.
 * The codes are those of pcclReduceScatter. Blocks. */
PCCL_EXPORT pcclResult_t pcclAllGather(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                       const pcclShard_t *shard, const pcclReduceOptions_t *options,
                                       const pcclComm_t *communicator, pcclReduceReport_t *report);

/** Starts pcclAllGather and returns. `shard` and `options` are copied. The library owns the buffers until pcclAwaitAsyncReduce or
 * pcclAwaitAsyncReduceWithReport returns.
 * @param[out] reduce_handle_out  Plain data. Await it exactly once, from any thread. Set only if the launch succeeds. */
PCCL_EXPORT pcclResult_t pcclAllGatherAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                            const pcclShard_t *shard, const pcclReduceOptions_t *options,
                                            const pcclComm_t *communicator, pcclAsyncReduceOp_t *reduce_handle_out);

/** Gives every peer the root's buffer, with the same bits at every peer.
 *
 * @param[in]  sendbuff    `descriptor->count` elements at the root; ignored elsewhere. Unchanged after a failure.
 * @param[out] recvbuff    Room for as many elements. At the root it is `sendbuff`, or must not overlap it. Undefined after a
 * failure, except at a root that passes `sendbuff`, and with `options->keep_recvbuff`.
 * @param[in]  descriptor  `op` is ignored. If quantized, the buffer is rounded once, and the root receives the rounded values
 * too.
 * @param[in]  root        The id of a member, from pcclGetPeerId or pcclGetMembers (pccl/exchange.h). The same at every member.
 * @param[in]  options     NULL for the defaults. Error feedback and pcclLossPolicyRepair are not supported.
 * @param[out] report      NULL if not wanted.
 * @retval pcclRankConnectionLost  A peer was lost. Call again.
 * @retval pcclInvalidUsage        The root was lost or has left: choose another one. Or members pass different arguments.
 * @retval pcclTooFewPeers         This peer is alone in its group; nothing was changed.
 * @retval pcclInvalidArgument     An argument is invalid, for example a root of another run. Other codes are those of
 * pcclAllReduce. Blocks.
 *
 * Small buffers go straight to all peers. Larger ones move along the ring in chunks, so that every peer sends at most one buffer
 * and the time hardly grows with the number of peers. */
PCCL_EXPORT pcclResult_t pcclBroadcast(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                       const pcclPeerId_t *root, const pcclReduceOptions_t *options,
                                       const pcclComm_t *communicator, pcclReduceReport_t *report);

/** Starts pcclBroadcast and returns, as pcclReduceScatterAsync does. `root` is copied. */
PCCL_EXPORT pcclResult_t pcclBroadcastAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                            const pcclPeerId_t *root, const pcclReduceOptions_t *options,
                                            const pcclComm_t *communicator, pcclAsyncReduceOp_t *reduce_handle_out);

/** Combines one buffer per peer, element by element, and gives the result to the root.
 *
 * @param[in]  sendbuff    `descriptor->count` elements. Unchanged after a failure.
 * @param[out] recvbuff    Room for as many elements at the root, where it can be `sendbuff`; ignored elsewhere.
 * @param[in]  descriptor  As in pcclAllReduce.
 * @param[in]  root        As in pcclBroadcast.
 * @param[in]  options     NULL for the defaults. pcclLossPolicyRepair is not supported.
 * @param[out] report      NULL if not wanted.
 * The codes are those of pcclBroadcast. Blocks. */
PCCL_EXPORT pcclResult_t pcclReduce(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                    const pcclPeerId_t *root, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                    pcclReduceReport_t *report);

/** Starts pcclReduce and returns, as pcclReduceScatterAsync does. `root` is copied. */
PCCL_EXPORT pcclResult_t pcclReduceAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                         const pcclPeerId_t *root, const pcclReduceOptions_t *options,
                                         const pcclComm_t *communicator, pcclAsyncReduceOp_t *reduce_handle_out);

/** The part of a buffer that belongs to one peer. Plain data. */
typedef struct pcclPart_t {
    pcclPeerId_t peer; /**< a member of the group */
    uint64_t first;    /**< index of its first element in the buffer */
    uint64_t elements; /**< its size; can be 0 */
} pcclPart_t;

/** Divides a buffer into one part of `elements` elements for each member, in the order of joining or of pcclSetMemberOrder. Does
 * not communicate. Thread-safe.
 * @param[out] parts_out  The first `capacity` parts. NULL if `capacity` is 0.
 * @param[out] count_out  The number of members, and therefore of parts. NULL if not wanted.
 * @retval pcclInvalidUsage  Not connected. Call pcclConnect first. */
PCCL_EXPORT pcclResult_t pcclGetParts(const pcclComm_t *communicator, size_t elements, pcclPart_t *parts_out, size_t capacity,
                                      size_t *count_out);

/** Gives the root one part from every peer.
 *
 * @param[in]  sendbuff    `descriptor->count` elements, this peer's part. Unchanged after a failure. At the root NULL: its part
 * is already in `recvbuff`.
 * @param[out] recvbuff    Room for all parts at the root, where it must not overlap `sendbuff`; ignored elsewhere. Undefined
 * after a failure.
 * @param[in]  parts       At the root: the place and the size of each member's part in `recvbuff`, for every member once. Ignored
 * elsewhere.
 * @param[in]  part_count  The number of these parts.
 * @param[in]  descriptor  `count` is the size of this peer's part, which can be 0 and can differ between peers; `op` is ignored.
 * If quantized, each part is rounded once, except the root's own.
 * @param[in]  root        As in pcclBroadcast.
 * @param[in]  options     NULL for the defaults. `algorithm` is ignored: every part goes straight to its receiver. Error feedback
 * and pcclLossPolicyRepair are not supported.
 * @param[out] report      NULL if not wanted.
 * @retval pcclRankConnectionLost  A peer was lost, or `parts` does not have the present members. Call pcclGetParts, then call
 * again.
 * @retval pcclInvalidUsage        A part has another size at its sender than at its receiver, and pcclGetLastError names both; or
 * some pair of members has no connection. Other codes are those of pcclBroadcast. Blocks. */
PCCL_EXPORT pcclResult_t pcclGather(const void *sendbuff, void *recvbuff, const pcclPart_t *parts, size_t part_count,
                                    const pcclReduceDescriptor_t *descriptor, const pcclPeerId_t *root,
                                    const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                    pcclReduceReport_t *report);

/** Starts pcclGather and returns, as pcclReduceScatterAsync does. `parts` and `root` are copied. */
PCCL_EXPORT pcclResult_t pcclGatherAsync(const void *sendbuff, void *recvbuff, const pcclPart_t *parts, size_t part_count,
                                         const pcclReduceDescriptor_t *descriptor, const pcclPeerId_t *root,
                                         const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                         pcclAsyncReduceOp_t *reduce_handle_out);

/** Gives every peer its part of the root's buffer.
 *
 * @param[in]  sendbuff    All parts at the root; ignored elsewhere. Unchanged after a failure.
 * @param[out] recvbuff    Room for `descriptor->count` elements, this peer's part. Must not overlap `sendbuff`. At the root NULL:
 * its part stays in `sendbuff`. Undefined after a failure.
 * @param[in]  parts       At the root: the place and the size of each member's part in `sendbuff`. Ignored elsewhere.
 * The other parameters and the codes are those of pcclGather. Blocks. */
PCCL_EXPORT pcclResult_t pcclScatter(const void *sendbuff, void *recvbuff, const pcclPart_t *parts, size_t part_count,
                                     const pcclReduceDescriptor_t *descriptor, const pcclPeerId_t *root,
                                     const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                     pcclReduceReport_t *report);

/** Starts pcclScatter and returns, as pcclReduceScatterAsync does. `parts` and `root` are copied. */
PCCL_EXPORT pcclResult_t pcclScatterAsync(const void *sendbuff, void *recvbuff, const pcclPart_t *parts, size_t part_count,
                                          const pcclReduceDescriptor_t *descriptor, const pcclPeerId_t *root,
                                          const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                          pcclAsyncReduceOp_t *reduce_handle_out);

/** Sends one part to every peer, and receives one from every peer.
 *
 * @param[in]  sendbuff    Unchanged after a failure.
 * @param[out] recvbuff    Must not overlap `sendbuff`. Undefined after a failure.
 * @param[in]  send_parts  The part of `sendbuff` for each member, for every member once. For equal parts, from pcclGetParts.
 * @param[in]  recv_parts  The place of each member's part in `recvbuff`. Can be `send_parts`.
 * @param[in]  part_count  The number of parts in each of the two lists.
 * @param[in]  descriptor  `count` and `op` are ignored.
 * The other parameters and the codes are those of pcclGather. Blocks. */
PCCL_EXPORT pcclResult_t pcclAllToAll(const void *sendbuff, void *recvbuff, const pcclPart_t *send_parts,
                                      const pcclPart_t *recv_parts, size_t part_count, const pcclReduceDescriptor_t *descriptor,
                                      const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                      pcclReduceReport_t *report);

/** Starts pcclAllToAll and returns, as pcclReduceScatterAsync does. The parts are copied. */
PCCL_EXPORT pcclResult_t pcclAllToAllAsync(const void *sendbuff, void *recvbuff, const pcclPart_t *send_parts,
                                           const pcclPart_t *recv_parts, size_t part_count,
                                           const pcclReduceDescriptor_t *descriptor, const pcclReduceOptions_t *options,
                                           const pcclComm_t *communicator, pcclAsyncReduceOp_t *reduce_handle_out);

/** Returns when every member of the group has called it with this tag. Blocks.
 * @retval pcclRankConnectionLost  A peer was lost before all had called. Call again.
 * @retval pcclTooFewPeers         This peer is alone in its group. */
PCCL_EXPORT pcclResult_t pcclBarrier(const pcclComm_t *communicator, uint64_t tag);

#ifdef __cplusplus
}
#endif

#endif
