/* Training with little communication, on top of pccl.h: DiLoCo and related methods.
 *
 * Each peer trains a copy of the model on its own data, with any *inner* optimizer. Every `sync_every` inner steps the peers
 * average how far they have moved (the *pseudo-gradient*, start minus end), and all of them make the same step of an *outer*
 * optimizer with it. A trainer holds the outer state: the outer parameters, their momentum and the step number. The outer state
 * is bit-identical at all peers. Peers may join and leave at any time. A lost peer costs a repeated all-reduce, and a newcomer
 * receives the outer state.
 *
 *     pcclTrainerConfig_t config;
 *     pcclTrainerConfigInit(&config, pcclMethodDiLoCo);
 *     config.sync_every = 100;
 *     pcclTrainer_t *trainer = NULL;
 *     pcclCreateTrainer(&config, communicator, parameters, parameter_count, &trainer);
 *     pcclTrainerJoin(trainer);                 // connects; on return the parameters are those of the run
 *     pcclTrainerStatus_t status;
 *     pcclTrainerStatusInit(&status);
 *     for (int step = 0; step < steps && !(status.events & PCCL_TRAINER_LEFT); ++step) {
 *         inner_step(parameters);
 *         if (pcclTrainerStep(trainer, &status) != pcclSuccess) return 1;
 *     }
 *     if (!(status.events & PCCL_TRAINER_LEFT) && pcclTrainerFinish(trainer, &status) != pcclSuccess) return 1;
 *     pcclDestroyTrainer(trainer);
 *     if ((status.events & PCCL_TRAINER_LEFT) && !(status.events & PCCL_TRAINER_RUN_FINISHED)) return PCCL_EXIT_UNFINISHED;
 *     export_model(parameters);
 *
 * Ownership: from pcclTrainerJoin to pcclTrainerFinish the trainer uses the communicator. The program may only call all-reduces
 * with tags below 2^63, pcclAbort and pcclGetAttribute on it.
 *
 * Threads: one thread at a time uses a trainer. pcclTrainerInterrupt may be called from any thread.
 *
 * Every peer of the group must pass the same configuration and the same tensors. A peer that does not is refused when it joins.
 */
#ifndef PCCL_TRAIN_H
#define PCCL_TRAIN_H

#include <pccl/exchange.h>
#include <pccl/pccl.h>

#ifdef __cplusplus
extern "C" {
#endif

/** The exit status of a program that has left an unfinished run. A scheduler can start it again to continue the run. */
#define PCCL_EXIT_UNFINISHED 75
/** The exit status of a program whose run has ended without it. `pccl-run` puts it in place of the program's own. */
#define PCCL_EXIT_MISSED_END 69

/** The method that combines the models of the peers. */
typedef enum pcclMethod_t {
    /** The models are not combined, and checkpoints hold the trained parameters. For comparison, and for one machine. */
    pcclMethodLocal = 0,
    /** Every `sync_every` steps; the outer step waits for the average. Source: Douillard et al. 2023, alg. 1. */
    pcclMethodDiLoCo = 1,
    /** As pcclMethodDiLoCo, but the average is applied one outer step later. It is transferred while the next inner steps are
     * trained, so communication takes no training time. Needs a smaller outer learning rate and momentum. */
    pcclMethodAsyncDiLoCo = 2,
    /** As pcclMethodAsyncDiLoCo, but each peer already uses its own newest contribution. Source: Kale et al. 2025. Here the
     * shared state is kept apart from a peer's own contribution, so that it remains identical. */
    pcclMethodEagerDiLoCo = 3,
    /** One fragment of the model at a time, each every `sync_every` steps. Source: Douillard et al. 2025, alg. 2. */
    pcclMethodStreamingDiLoCo = 4,
    /** One outer step late, with a penalty for staleness and clipped momentum. Source: Sun et al. 2024. */
    pcclMethodCO2 = 5,
    /** Without a global average: each peer pushes its model to its neighbours in a graph, mixes received models into its own, and
     * restores the variance of the result. The peers' models differ. Source: after Duan et al. 2024. */
    pcclMethodGossip = 6,
    /** Gossip that conserves the sum of all models: each peer gives away shares of its model and of a weight, and uses their
     * quotient. Source: Assran et al. 2019, alg. 1. */
    pcclMethodPushSum = 7,
    /** As pcclMethodDiLoCo, but each peer sends only the `sparse_keep` largest values of each 4096, in a 182nd of the bytes,
     * and adds the others to its next contribution. Source: SparseLoCo, arXiv 2508.15706. */
    pcclMethodSparse = 8,
    /** The recommended method: streaming with pcclOuterAuto, whose members plan rounds, overlap and quantization from their
     * measured times. The fields for those must keep their defaults. No program waits for a slower one, whose `inner_steps`
     * skips to the run's step. So end the loop by `inner_steps`, and give that end to pcclTrainerSetTotalSteps. */
    pcclMethodAutoDiLoCo = 9
} pcclMethod_t;

/** The step of the outer optimizer with averaged pseudo-gradient g, learning rate h and momentum u. v is zero at first. Computed
 * in float32, each operation rounded separately, so that all peers get the same bits on every processor. */
typedef enum pcclOuterOptimizer_t {
    pcclOuterSgd = 0,       /**< p -= h g */
    pcclOuterHeavyBall = 1, /**< v = u v + g; p -= h v */
    pcclOuterNesterov = 2,  /**< v = u v + g; p -= h (g + u v) */
    /** The recommended choice for every method that averages, and the only one that pcclMethodGossip uses. v = u v + g;
     * p -= g + c v. It begins with c = 0, and raises c while the averages point along v. A contribution that is far larger than
     * the others is clipped. `outer_learning_rate`, `outer_momentum`, `mixing`, `error_decay`, the penalty and `clip_momentum`
     * have no effect. The parts of an island choose their steps separately, so a tensor that belongs to several parts drifts
     * apart. docs/internals/auto-diloco.md has the rule. */
    pcclOuterAuto = 3,
    /** The default. It is pcclOuterAuto, unless you set one of the fields that pcclOuterAuto does not use. Then it is the
     * optimizer of the method's paper: pcclOuterNesterov; asynchronous, eager and sparse: pcclOuterSgd; CO2: pcclOuterHeavyBall.
     */
    pcclOuterDefault = 4
} pcclOuterOptimizer_t;

/** The state that a newcomer receives if an average is in flight when it is admitted (pcclMethodAsyncDiLoCo,
 * pcclMethodEagerDiLoCo, pcclMethodCO2). */
typedef enum pcclNewcomers_t {
    /** The members wait for the average and apply it at once. The next outer step then has nothing to apply. */
    pcclNewcomersDrain = 0,
    /** The members wait for the average and send it to the newcomer with the outer state. This sends one more model, and no outer
     * step is without an update. */
    pcclNewcomersSharePending = 1,
    /** The newcomer receives the outer parameters at once, and again after its first round, when the members have applied the
     * average. Programs for version 1 of PCCL do this by hand. */
    pcclNewcomersResync = 2
} pcclNewcomers_t;

/** How pcclMethodStreamingDiLoCo divides the model into fragments. */
typedef enum pcclFragments_t {
    pcclFragmentsStrided = 0,    /**< tensor i belongs to fragment i mod n */
    pcclFragmentsSequential = 1, /**< consecutive tensors with about the same number of elements */
    pcclFragmentsEven = 2        /**< consecutive elements, the same number in each; tensors are cut where necessary */
} pcclFragments_t;

/** The divisor of a stale average in pcclMethodCO2. */
typedef enum pcclStalenessPenalty_t {
    pcclPenaltyNone = 0,     /**< 1 */
    pcclPenaltyConstant = 1, /**< `penalty` */
    /** 1 + (distance that the outer parameters have moved since the average began) / (distance that they usually move); about 2
     * in steady state. Uses shared values only. Source: after Barkai et al. 2020. */
    pcclPenaltyGapAware = 2
} pcclStalenessPenalty_t;

/** The neighbours to which a peer pushes in a round (pcclMethodGossip, pcclMethodPushSum). */
typedef enum pcclPartners_t {
    pcclPartnersAll = 0, /**< all neighbours */
    pcclPartnersOne = 1, /**< one neighbour, chosen at random */
    /** One neighbour, each in turn. With pcclGraphExponential every peer then receives one model per round. */
    pcclPartnersNext = 2
} pcclPartners_t;

/** The time at which a peer mixes received models into its own. */
typedef enum pcclMerge_t {
    pcclMergeAvailable = 0, /**< at the end of each round, the models that have arrived; never waits */
    /** When as many models have arrived as the peer has neighbours (partners, if it pushes to one of them). Never waits. */
    pcclMergeAfterAll = 1,
    /** Each round waits for as many models of the same round as the peer has pushed. It waits at most `exchange_wait_ms`, and
     * stops when the neighbours change. The rounds are then those of synchronous gossip. */
    pcclMergeSynchronous = 2
} pcclMerge_t;

/** The variance that a tensor gets after models were averaged. The average of k independent models has 1/k of their variance,
 * which makes signals fade from layer to layer. The average of models that agree has their variance, and no correction changes
 * it. */
typedef enum pcclVariance_t {
    pcclVarianceOfReceived = 0, /**< the mean of the variances of the received models */
    pcclVarianceOfOwn = 1,      /**< the variance of this peer's model before the mix */
    pcclVarianceWeighted = 2,   /**< the mean of both, with the weights of the models */
    pcclVarianceNone = 3        /**< no correction: the average as it is */
} pcclVariance_t;

/** The divisor of the values that pcclMethodSparse adds up. */
typedef enum pcclSparseMean_t {
    pcclMeanOfAll = 0, /**< the number of peers */
    /** The number of peers that have sent a value for this element. Steps are larger. More accurate in short runs; results vary
     * more if the peers' data differ. */
    pcclMeanOfSenders = 1
} pcclSparseMean_t;

/** The action on a round in which a peer's contribution contains an infinity or a NaN. */
typedef enum pcclNonFinite_t {
    /** The contribution is left out, and all peers get the average of the others. A peer whose contributions were all left out in
     * three consecutive rounds receives the run's state from the others. */
    pcclNonFiniteLeaveOut = 0,
    /** The call fails at all peers with pcclInvalidArgument. pcclGetLastError names the peer and the tensor. The outer state is
     * unchanged. pcclTrainerJoin continues the run. */
    pcclNonFiniteFail = 1
} pcclNonFinite_t;

/** Brings the processes of an *island* to one decision. The program implements it.
 *
 * An island is several processes that train one copy of the model together. Each has a trainer for its part of every tensor, in a
 * peer group with the same parts of the other copies (see pcclCommConfig_t::island). The processes must decide identically which
 * newcomers to admit and whether to wait, because each needs the others between two outer steps. At such points each trainer
 * calls this function, on the thread that is inside a call of the trainer. All processes of an island meet in it, and call it in
 * the same order.
 *
 * Under `pccl-run`, it is also called about twice a second, at the same steps in all processes.
 *
 * With `quorum`, it is called at every step, and by a thread of the trainer between steps, one call at a time. It then needs a
 * channel that the program does not use. It must return an error once the island ends, because pcclDestroyTrainer waits for it.
 *
 * @param[in]     context   `agree_context` of the configuration.
 * @param[in]     question  Identifies the decision. If the processes pass different questions and none has value 0, their
 * programs have diverged: return an error.
 * @param[in,out] value     Set it to the smallest value that any process passes. 0 means that the call of a process has failed or
 * will fail at all processes.
 * @return pcclSuccess, or an error if the island no longer exists. The trainer's call then fails with this code and with the text
 * that was passed to pcclSetLastError. The function is not called again, and the communicator should leave the run soon. */
typedef pcclResult_t (*pcclIslandConsensus_t)(void *context, uint32_t question, uint64_t *value);

/** All settings of a trainer. Set the defaults with pcclTrainerConfigInit, then change fields. */
typedef struct pcclTrainerConfig_t {
    size_t struct_size;  /**< sizeof(pcclTrainerConfig_t), set by pcclTrainerConfigInit */
    pcclMethod_t method; /**< set by pcclTrainerConfigInit */
    uint32_t sync_every; /**< inner steps per outer step (of a fragment), at least 1; default 100, sparse: 30, gossip and
                            push-sum: 10 */
    pcclOuterOptimizer_t outer_optimizer; /**< default pcclOuterDefault */
    float outer_learning_rate;            /**< default NAN, which selects the paper's: 0.7; streaming: 0.4; CO2 and sparse: 1 */
    float outer_momentum;      /**< default NAN, which selects the paper's: 0.9; asynchronous, eager and sparse: 0; CO2: 0.2 */
    pcclNewcomers_t newcomers; /**< default pcclNewcomersDrain */

    pcclFragments_t fragment_pattern; /**< pcclMethodStreamingDiLoCo: how the model is divided */
    /** pcclMethodStreamingDiLoCo: number of fragments. Default 2, at most one per tensor (pcclFragmentsEven: per element). */
    uint32_t fragments;
    /** pcclMethodStreamingDiLoCo: inner steps between a fragment's pseudo-gradient and its outer step. Less than `sync_every`;
     * default 1. */
    uint32_t overlap_steps;
    /** pcclMethodStreamingDiLoCo: weight of a peer's own parameters in the merge, 0 to 1; default 0.5. With 0 the inner steps
     * made during `overlap_steps` are lost. */
    float mixing;

    pcclStalenessPenalty_t penalty_mode; /**< pcclMethodCO2: default pcclPenaltyGapAware */
    float penalty;                       /**< pcclPenaltyConstant: at least 1; default 1 */
    float clip_momentum;                 /**< bound on the magnitude of each element of the outer momentum; 0: none */

    /** Contributions are weighted by pcclTrainerAddWeight (by default: by the inner steps made) instead of equally. For peers
     * that make fewer steps than others. Source: token-weighted averaging, McMahan et al. 2017, alg. 1. */
    bool weighted;
    /** A round ends after this time, even before `sync_every` steps. Needs `weighted`. 0: never. */
    uint32_t round_ms;

    pcclQuantizationOptions_t quantization; /**< of averages on the wire; zeroed: none */
    /** The options of averages. Copied. NULL: the defaults. pcclLossPolicyRepair cannot be combined with `weighted`: a
     * repaired sum does not show which contributions are missing. `residual` and `next_residual` are ignored: the outer state
     * contains both. */
    const pcclReduceOptions_t *reduce;

    uint32_t min_peers; /**< a round begins when the group has this many peers; default 1 */
    /** Time for which a peer that fell out of the run tries to join it again; default 600000; 0: it does not try. */
    uint32_t rejoin_ms;
    /** Number of outer steps after which peers compare their outer states. A peer whose state differs receives that of the
     * others. Default 1 (two 8-byte reductions during the average); 0: never. */
    uint32_t verify_every;
    bool optimize_topology; /**< measure paths and choose a new ring whenever peers have joined */
    /** Keeps the outer state in this file, mapped to memory. NULL: in memory. The file is overwritten and is not a checkpoint;
     * see pcclTrainerSave. */
    const char *state_file;
    /** Keeps the outer state in this buffer of pcclTrainerStateBytes bytes, aligned to 64. NULL: the trainer allocates it. Owned
     * by the caller; must stay valid until pcclDestroyTrainer. */
    void *state_buffer;
    size_t state_buffer_bytes; /**< size of `state_buffer` */

    /** Each peer keeps 1/N of the outer momentum and computes that part of the outer step: reduce-scatter, step, all-gather.
     * Sends as many bytes as an average. When peers join or leave, the momentum is divided again, which takes one more
     * all-reduce; the part of a lost peer restarts at zero. Checkpoints do not contain the momentum. For pcclMethodDiLoCo,
     * pcclMethodAsyncDiLoCo and pcclMethodCO2. Source: Rajbhandari et al. 2020 (ZeRO), sec. 5. */
    bool sharded;
    /** pcclMethodGossip: default pcclGraphRandomRegular. pcclMethodPushSum: default pcclGraphExponential. */
    pcclGraphKind_t graph;
    uint32_t graph_degree;   /**< as in pcclGraphOptions_t, for graphs that have a degree; default 4 */
    uint64_t graph_seed;     /**< as in pcclGraphOptions_t */
    pcclPartners_t partners; /**< gossip: default pcclPartnersAll; push-sum: default pcclPartnersNext */
    pcclMerge_t merge;       /**< gossip and push-sum: default pcclMergeAvailable */
    /** A model that is not delivered after this time is not delivered at all; default 10000. */
    uint32_t exchange_wait_ms;
    /** pcclMethodGossip: weight of a peer's own model in the mix, 0 to 1; default 0.5. */
    float own_weight;
    pcclVariance_t variance; /**< pcclMethodGossip: default pcclVarianceOfReceived */
    /** pcclMethodGossip: tensors that keep the variance of the average, as names separated by commas. A '*' at the beginning or
     * end of a name stands for any characters ("*.bias,norm*"). Copied. Tensors of one element and constant tensors always keep
     * it. NULL: no others. */
    const char *uncorrected;
    /** pcclMethodGossip: models are weighted by the number of inner steps that they contain, instead of by `own_weight`. */
    bool weigh_by_age;
    /** For the processes of an island. NULL: this process trains a whole copy of the model. Cannot be combined with gossip,
     * push-sum or `round_ms`. */
    pcclIslandConsensus_t island_consensus;
    void *agree_context; /**< passed to `island_consensus` */
    /** Default pcclNonFiniteLeaveOut. With pcclMethodGossip and pcclMethodPushSum, pcclNonFiniteFail makes only the call of the
     * peer fail whose model is not finite. */
    pcclNonFinite_t non_finite;
    /** The memory that holds the outer state. Default pcclDeviceCpu: parameters of a device are copied to the host and back at
     * the steps that communicate. pcclDeviceCuda: it is on the device of the parameters, which must be on one device, and that
     * device computes the outer steps; the bits are the same. For pcclMethodDiLoCo, pcclMethodAsyncDiLoCo, pcclMethodEagerDiLoCo,
     * pcclMethodStreamingDiLoCo and pcclMethodSparse, without `sharded`, `state_file` and `state_buffer`. Peers may differ in
     * this setting. */
    pcclDeviceType_t outer_state_device;
    /** Parameters on a device: the cudaStream_t on which the program uses them, with the values of pcclReduceOptions_t. The
     * trainer waits for its work on the device. After each call, the parameters are valid for every stream, except after a step
     * of pcclMethodAutoDiLoCo, which only queues its work on this stream. NULL: the program's work has ended when it calls the
     * trainer. */
    void *stream;
    /** pcclMethodSparse: values that a peer sends of each 4096, 1 to 4096; default 64. */
    uint32_t sparse_keep;
    uint32_t sparse_bits; /**< pcclMethodSparse: bits of each value, 2, 4, 16 or 32 (float32); default 2 */
    /** pcclMethodSparse: the part of the values not sent that the next contribution contains, 0 to 1; default 0.95. */
    float error_decay;
    pcclSparseMean_t sparse_mean; /**< pcclMethodSparse: default pcclMeanOfAll */
    /** A round is over when this many other programs have come to its end (all others, if there are fewer). The programs that are
     * still training then end it at their next step, with the steps that they have made. For a program that makes no step within
     * `grace_ms`, a thread of its trainer takes part in the average without a contribution, so that the others do not wait. The
     * program's steps stay in its parameters and are part of its next contribution. 0, the default: each round waits for all
     * programs. Needs memory for one more copy of the parameters. An island counts as one program. For methods that average,
     * without pcclTrainerEndRound. Source: after Decoupled DiLoCo, arXiv 2604.21428. */
    uint32_t quorum;
    uint32_t grace_ms; /**< `quorum`: how long the others wait for a late program, in milliseconds; default 1000 */
    /** Rounds become longer or shorter so that averages take about this part of the time (0 to 1, for example 0.1). `sync_every`
     * is the length of the first round. All peers choose the same length, from the fastest of their last averages and the slowest
     * of their inner steps. For methods that are one round late, it is the part of a round during which an average travels. 0,
     * the default: each round has `sync_every` steps. For methods that average, except streaming, without `island_consensus` and
     * `round_ms`. */
    float communication_share;
    /** Names this training, such as "fold 2", in at most 256 bytes. The run refuses peers with another name. Default NULL. */
    const char *name;
    /** pcclMethodAutoDiLoCo: the gigabytes (10^9 bytes) that this process may send for averages in an hour. The members follow
     * the smallest of their limits. The state that newcomers fetch does not count. 0, the default: no limit. */
    double max_gb_per_hour;
} pcclTrainerConfig_t;

/** The state of a trainer. `events` reports what happened in the last call. */
typedef struct pcclTrainerStatus_t {
    size_t struct_size;  /**< sizeof(pcclTrainerStatus_t), set by pcclTrainerStatusInit */
    uint32_t events;     /**< PCCL_TRAINER_* flags of the last call */
    uint32_t world_size; /**< peers of the group */
    /** Peers in the last average that arrived. Methods that are one round late have not applied it yet. 0 before the first
     * average. */
    uint32_t contributors;
    uint64_t outer_steps;   /**< outer steps of the run (streaming: of all its fragments together) */
    uint64_t inner_steps;   /**< inner steps of the run; learning rate schedules should use this number */
    uint64_t tx_bytes;      /**< bytes that this trainer has sent since it was created: averages and shared state */
    uint64_t rx_bytes;      /**< bytes that this trainer has received since it was created */
    double communicating_s; /**< time during which averages were in flight, in seconds */
    double blocked_s;       /**< time that the caller's thread waited for communication of any kind, in seconds */
    /** Hash of the outer state at the start of the last average; equal at all peers. After pcclTrainerFinish: of the final outer
     * state. */
    uint64_t digest;
    double penalty; /**< pcclMethodCO2: the last divisor */
    /** pcclMethodPushSum: this peer's weight. The average over all peers and all models in flight is 1. */
    double push_weight;
    uint64_t models_sent; /**< gossip and push-sum: models that were delivered to neighbours */
    /** Models that were not delivered because the receiver was lost or slow. Push-sum has added them back. */
    uint64_t models_undelivered;
    uint64_t models_received; /**< models that were merged or will be */
    uint64_t models_refused;  /**< received models of another size or with a non-finite value: their sender has diverged */
    /** Rounds in which a non-finite contribution was left out, or whose non-finite average was not applied. Gossip and push-sum:
     * the number of non-finite models of this peer and its neighbours. */
    uint64_t non_finite_rounds;
    /** The peer that was left out in the last such round, as the number that logs show; the largest number if there were several.
     * 0 before the first such round, and if only the average was not finite. */
    uint64_t non_finite_peer;
    /** Index of the first parameter of that peer that was not finite. SIZE_MAX before the first such round, and if the weight was
     * not finite. */
    size_t non_finite_tensor;
    bool left_out;          /**< the last contribution of this peer was left out or clipped */
    uint32_t late;          /**< `quorum`: members whose programs were late for the last average, and which did not contribute */
    uint64_t rounds_missed; /**< `quorum`: rounds that were made without this peer's program */
    /** Equal for all states that descend from one beginning of a run, through joins and checkpoints. Messages show it with seven
     * hexadecimal digits. 0: no run has had this state, or its checkpoint is of a release before 2.2.0. */
    uint64_t lineage;
    /** pcclOuterAuto: averages in which a contribution was clipped because it was far larger than the others. */
    uint64_t outlier_rounds;
    /** The peer that was left out of the last such average, as the number that logs show; the largest number if there were
     * several. 0 before the first. */
    uint64_t outlier_peer;
    uint32_t round_steps;   /**< pcclMethodAutoDiLoCo: planned inner steps of a round; 0 before the first average */
    uint32_t overlap_steps; /**< pcclMethodAutoDiLoCo: inner steps that an average is expected to take */
    uint32_t bits;          /**< pcclMethodAutoDiLoCo: bits of each element of an average */
    /** pcclMethodAutoDiLoCo: this machine is far slower than the fastest, or has rested for its slow link until the end. */
    bool cannot_help;
    double epoch;             /**< pccl/epochs.h: the epochs that the run has made, with the share of the present one */
    double samples_per_s;     /**< pccl/epochs.h: of all members, recently; 0: not known */
    double time_left_s;       /**< pccl/epochs.h: until the run ends at that speed; 0 if the speed is not known */
    uint64_t seed;            /**< pccl/epochs.h: equal at all members, for the order of the samples */
    double lr_factor;         /**< pcclTrainerScaleLearningRate: for the learning rate of the next step; otherwise 1 */
    double momentum_exponent; /**< pcclTrainerScaleLearningRate: for the momentum of the next step; otherwise 1 */
    uint64_t accumulation;    /**< pcclTrainerDivideAccumulation: the batches of the present step; otherwise 0 */
} pcclTrainerStatus_t;

#define PCCL_TRAINER_OUTER_STEP 1U     /**< the outer parameters have changed */
#define PCCL_TRAINER_WORLD_GREW 2U     /**< peers have joined the group */
#define PCCL_TRAINER_WORLD_SHRANK 4U   /**< peers have left the group or were lost */
#define PCCL_TRAINER_STATE_RECEIVED 8U /**< the outer state came from other peers; the parameters are new */
#define PCCL_TRAINER_REJOINED 16U      /**< this peer had fallen out of the run and has joined it again */
/** Outer states differed and were made equal again. The cause is a memory error or the program. */
#define PCCL_TRAINER_DIVERGED 32U
/** A non-finite contribution was left out, or a non-finite average was not applied. See `non_finite_rounds` and the fields after
 * it. */
#define PCCL_TRAINER_NON_FINITE 64U
/** An operator or `pccl-run` has asked this peer to leave. It holds the outer parameters, and has left the run: end the program.
 * It leaves after an outer step, or within a round if its machine goes away before that step. A peer of pcclMethodAutoDiLoCo also
 * leaves if the run ends while it rests for its slow link; `cannot_help` is then set. A peer that was out of the run while that
 * finished or was paused leaves too, without the final model. */
#define PCCL_TRAINER_LEFT 128U
/** Rounds were made without this program, because it was late (`quorum`). Its steps since its last contribution are not lost. */
#define PCCL_TRAINER_MISSED_ROUND 256U
/** A contribution was clipped because it was far larger than the others (pcclOuterAuto). See `outlier_peer`. */
#define PCCL_TRAINER_OUTLIER 512U
/** pcclMethodAutoDiLoCo: a member has ended a round or has finished. The parameters are the model that all members get. */
#define PCCL_TRAINER_RUN_MODEL 1024U
/** An operator asks for a checkpoint (`pccl-ctl save`), and waits for the next pcclTrainerSave or pcclTrainerSaveExact. */
#define PCCL_TRAINER_SAVE_REQUESTED 2048U
/** With PCCL_TRAINER_LEFT: an operator has finished the run (`pccl-ctl finish`), and the parameters are its final model. */
#define PCCL_TRAINER_RUN_FINISHED 4096U

/** An opaque handle. Owned by the caller from pcclCreateTrainer to pcclDestroyTrainer. */
typedef struct pcclTrainer_t pcclTrainer_t;

/** Sets every field to the default for `method`. The macro pcclTrainerConfigInit passes the size of the caller's structure.
 * @retval pcclInvalidArgument  `config` is NULL or `method` is unknown. */
PCCL_EXPORT pcclResult_t pcclTrainerConfigInitSized(pcclTrainerConfig_t *config, size_t struct_size, pcclMethod_t method);
#define pcclTrainerConfigInit(config, method) pcclTrainerConfigInitSized((config), sizeof(pcclTrainerConfig_t), (method))
/** Sets every field to zero except `struct_size`. The macro pcclTrainerStatusInit passes the size of the caller's structure.
 * @retval pcclInvalidArgument  `status` is NULL. */
PCCL_EXPORT pcclResult_t pcclTrainerStatusInitSized(pcclTrainerStatus_t *status, size_t struct_size);
#define pcclTrainerStatusInit(status) pcclTrainerStatusInitSized((status), sizeof(pcclTrainerStatus_t))

/** Returns the size that `state_buffer` needs for this configuration and these parameters.
 * @param[out] bytes_out  Size in bytes. */
PCCL_EXPORT pcclResult_t pcclTrainerStateBytes(const pcclTrainerConfig_t *config, const pcclTensorInfo_t *parameters,
                                               size_t count, size_t *bytes_out);

/** Creates a trainer. Does not communicate.
 *
 * @param[in]  config       Copied.
 * @param[in]  comm         Connected or not. Must stay valid until pcclTrainerFinish has succeeded or the trainer is destroyed.
 * @param[in]  parameters   `count` tensors of type pcclFloat, pcclFloat16 or pcclBFloat16, with distinct names. Each is in host
 * memory or on a device. They must not overlap; pass a tied weight once. The descriptions are copied. The caller owns the data
 * and must not move it (except with pcclTrainerRelocate). The trainer reads and writes the data only during its calls.
 * If your optimizer keeps float32 master weights, pass those, and round them to 16 bits again after each call of the trainer.
 * pcclTrainerStep fails if it sees that your program overwrites the averages of 16-bit tensors in host memory.
 * @param[out] trainer_out  Owned by the caller, who passes it to pcclDestroyTrainer.
 * @retval pcclInvalidArgument  A setting or a tensor is invalid; pcclGetLastError names it.
 * @retval pcclInternalError    The outer state does not fit into the available memory. pcclGetLastError has the bytes, and the
 * settings that reduce them. */
PCCL_EXPORT pcclResult_t pcclCreateTrainer(const pcclTrainerConfig_t *config, pcclComm_t *comm,
                                           const pcclTensorInfo_t *parameters, size_t count, pcclTrainer_t **trainer_out);

/** Frees a trainer. An average in flight is aborted at all peers. They repeat it, without this peer if it also leaves the run.
 * The communicator remains connected. */
PCCL_EXPORT pcclResult_t pcclDestroyTrainer(pcclTrainer_t *trainer);

/** Aborts averages in flight as pcclDestroyTrainer does, and keeps the state. The trainer does not use the communicator or
 * `island_consensus` afterwards. It still provides its status, its outer parameters and checkpoints; joining, steps and finishing
 * fail with pcclInvalidUsage. A second call does nothing. */
PCCL_EXPORT pcclResult_t pcclTrainerClose(pcclTrainer_t *trainer);

/** Adds tensors that newcomers receive and that are compared when peers join: counters, buffers of normalization layers, a
 * position in the data. Any type. The trainer changes them only to give a newcomer the content of the run. Only before
 * pcclTrainerJoin. A thread of the trainer can read them between its calls, for newcomers; the program may change them meanwhile.
 *
 * Without `allow_content_inequality` the content is compared, by hash, whenever a peer joins. With it, members may differ after
 * they have joined. A newcomer then receives the content of one member, and the first peers of a run begin with the content of
 * one of them. */
PCCL_EXPORT pcclResult_t pcclTrainerShare(pcclTrainer_t *trainer, const pcclTensorInfo_t *tensors, size_t count);

/** Replaces the description of the model that peers compare when they join. The default is one line per parameter, with its name
 * and its number of elements. A program can describe more: shapes, the order of layers, which layers are frozen, a hash of
 * frozen layers. A peer with a different line is refused, and pcclGetLastError shows the first different line of both sides.
 * Names, numbers of elements and order of the parameters are compared in any case. Only before pcclTrainerJoin.
 *
 * @param[in] lines  `count` texts, copied. Errors show the first 900 bytes of a text, and texts within the first 4 MiB. */
PCCL_EXPORT pcclResult_t pcclTrainerDescribe(pcclTrainer_t *trainer, const char *const *lines, size_t count);

/** Sets a new address for a tensor. `name` is that of a parameter or of a shared tensor; number of elements and type stay the
 * same. Must be called between two calls of the trainer. Afterwards the trainer does not access the old address.
 * @retval pcclInvalidArgument  No tensor has this name, or `data` is NULL. */
PCCL_EXPORT pcclResult_t pcclTrainerRelocate(pcclTrainer_t *trainer, const char *name, void *data);

/** Sets the inner step at which a run begins if this peer founds it. For a program that resumes from a checkpoint without the
 * outer state. A run that has members keeps its own step. Only before pcclTrainerJoin.
 * @retval pcclInvalidUsage     The trainer has joined, or has loaded a file of pcclTrainerSaveExact.
 * @retval pcclInvalidArgument  `inner_steps` is 2^63 or more. */
PCCL_EXPORT pcclResult_t pcclTrainerStartAt(pcclTrainer_t *trainer, uint64_t inner_steps);

/** Sets the inner step at which the run will end, for pcclOuterAuto and pcclMethodAutoDiLoCo. The members use the largest that
 * one of them has set. It does not end the run, but a pcclTrainerFinish before that step leaves the run unfinished. Call it
 * before pcclTrainerJoin: a greater length continues a finished run. To stop early for good, set the present step.
 * @param[in] inner_steps  0: not known, which is the default. */
PCCL_EXPORT pcclResult_t pcclTrainerSetTotalSteps(pcclTrainer_t *trainer, uint64_t inner_steps);

/** Joins the run. Connects the communicator if it is not connected, waits until the members admit this peer and the group has
 * `min_peers` peers, and receives the outer state of the run. On return the parameters are the outer parameters. Blocks.
 *
 * If the communicator is not connected and the method averages, a state of 4 MiB or more is fetched in the background before the
 * members admit this peer, which can take many rounds. pcclGetProgress shows how far that is. In all other cases the members
 * admit it at one of their next three outer steps, or earlier within the first round of a run. `outer_steps` does not count the
 * outer step of such an admission. If the program then makes whole rounds beyond the run's end, finishing discards those steps.
 *
 * The first peers of a run bring their own parameters and shared tensors. If these differ, the version held by the most peers
 * wins. A run ends when its last member leaves. A peer that is still waiting then begins a new run, with `inner_steps` 0 in its
 * status. A later peer with a further state of the unfinished run wins over that. If pccl-run has started the program again, and
 * its run has finished, this call fails with pcclInvalidUsage. With `min_peers` of 2 or more it does not train alone. A peer
 * whose parameters are not finite can receive the run's state, but never provides its own.
 *
 * Members that the master has lost may return. For 20 heartbeat timeouts, and at least a minute, a peer without their `lineage`
 * waits in this call instead of beginning a new run. pcclActionEndWait ends that wait. After a failure the outer state is this
 * peer's own; a large trained state is kept in a temporary file for that.
 *
 * @retval pcclMasterConnectionFailed  The master was not reachable within `rejoin_ms`, or the connection was lost. Call again.
 * @retval pcclInvalidUsage            This trainer has joined already; or the peers' settings or tensors differ. pcclGetLastError
 * names the first difference, with both values. Or this peer's trained state has another `lineage` than the run's; the peer keeps
 * it.
 * @retval pcclInvalidArgument         No member has finite parameters. pcclGetLastError names the first tensor of this peer that
 * is not finite.
 * @retval pcclNoSharedStateAvailable  The run ended while a shared tensor was being fetched. Initialize it, and call again.
 * @retval pcclRankConnectionLost      pcclTrainerInterrupt was called. */
PCCL_EXPORT pcclResult_t pcclTrainerJoin(pcclTrainer_t *trainer);

/** Counts an inner step and does what the method requires at this step, which is usually nothing. The program calls it after each
 * inner step. Blocks while an outer step waits for other peers.
 *
 * On success the parameters may have changed; continue with them. The trainer handles lost peers, newcomers, a restarted master,
 * and falling out of the run.
 *
 * @param[out] status  NULL if not wanted. Filled in after a failure as well.
 * @retval pcclMasterConnectionFailed  This peer fell out of the run and could not join it again within `rejoin_ms`. The outer
 * state is that of the last outer step. Call pcclTrainerJoin when the master is available again. With `island_consensus` a
 * process does not join again by itself: this code means that the whole island is out, for example because another of its
 * processes was lost.
 * @retval pcclRankConnectionLost      pcclTrainerInterrupt was called. This peer is then no longer in step with the others.
 * Leave, or call pcclTrainerJoin.
 * @retval pcclInvalidArgument         With pcclNonFiniteFail: a contribution or the average was not finite.
 * @retval pcclInvalidUsage            Not joined; or the peers' programs differ, and pcclGetLastError names the difference; or
 * this peer has left (PCCL_TRAINER_LEFT); or it fell out of the run and then met another `lineage`. It can still save its state.
 *
 * Except at steps at which there is nothing to do, the call succeeds at all processes of an island or at none. */
PCCL_EXPORT pcclResult_t pcclTrainerStep(pcclTrainer_t *trainer, pcclTrainerStatus_t *status);

/** Returns whether the next pcclTrainerStep may read and write the parameters. If not, it only counts. For programs that keep the
 * parameters elsewhere and copy them. With `round_ms` the answer is always true, because time decides.
 * @param[out] due_out  The answer. */
PCCL_EXPORT pcclResult_t pcclTrainerIsDue(const pcclTrainer_t *trainer, bool *due_out);

/** Adds to the weight of this peer's next contribution, for example the number of tokens of the last inner step. Used with
 * `weighted`. A peer that never calls it has weight 1 per step.
 * @retval pcclInvalidArgument  `weight` is negative, infinite or NaN. */
PCCL_EXPORT pcclResult_t pcclTrainerAddWeight(pcclTrainer_t *trainer, double weight);

/** As pcclTrainerStep, but ends the round after the steps made so far: this peer goes to the next outer step at once. Needs
 * `weighted`. Every peer must still end each round once.
 *
 * With pcclMethodAutoDiLoCo, one call ends the round for all members, and gives each the same parameters for an evaluation. The
 * others get them in a step with PCCL_TRAINER_RUN_MODEL. */
PCCL_EXPORT pcclResult_t pcclTrainerEndRound(pcclTrainer_t *trainer, pcclTrainerStatus_t *status);

/** Ends training: waits for averages in flight, averages the inner steps since the last outer step in a last, short round, and
 * sets the parameters to the outer parameters. All peers that finish at the same step then have the same parameters. There is no
 * last round if there are no such steps. `inner_steps` does not change. Blocks until the other members have finished too, or have
 * come to the end of their round. Members that continue get this peer's steps as an ordinary contribution.
 *
 * pcclMethodStreamingDiLoCo averages every fragment. In gossip and push-sum, the peers that finish at the same step get the mean
 * of their models; the call waits until each other member has finished, has passed that step, or has left. With `quorum`, a
 * program whose last step followed a missed round contributes nothing, because the others may have ended without it.
 *
 * The peer remains a member of the run but makes no more outer steps, so the others wait for it at their next one. Destroy the
 * communicator at once. After success the communicator may be destroyed before the trainer. The trainer then still provides its
 * status, its outer parameters and pcclTrainerSave.
 *
 * A peer that has fallen out of the run logs a warning and ends alone with its last outer step, unless `rejoin_ms` is 0.
 * @param[out] status  NULL if not wanted. */
PCCL_EXPORT pcclResult_t pcclTrainerFinish(pcclTrainer_t *trainer, pcclTrainerStatus_t *status);

/** Another name of pcclTrainerFinish. */
PCCL_EXPORT pcclResult_t pcclTrainerFinishWithLastRound(pcclTrainer_t *trainer, pcclTrainerStatus_t *status);

/** Makes the blocked call of this trainer, or the next call that would block, return pcclRankConnectionLost. Any thread. Not safe
 * inside a signal handler. */
PCCL_EXPORT pcclResult_t pcclTrainerInterrupt(pcclTrainer_t *trainer);

/** Returns the status. Does not communicate.
 * @param[out] status  Initialized with pcclTrainerStatusInit. */
PCCL_EXPORT pcclResult_t pcclTrainerGetStatus(const pcclTrainer_t *trainer, pcclTrainerStatus_t *status);

/** Copies the outer parameters of tensor `index`. They are the parameters to evaluate and to save.
 * @param[out] out  Room for `parameters[index].count` floats, in host memory or on a device.
 * @retval pcclInvalidUsage  As for pcclTrainerSave. */
PCCL_EXPORT pcclResult_t pcclTrainerGetOuterParameters(const pcclTrainer_t *trainer, size_t index, float *out);

/** Writes the outer state to a file. It writes a second file in the same directory and renames it, so that a crash leaves the old
 * file or the new one. An average in flight is not included. The residual of error feedback or of pcclMethodSparse is included;
 * it differs between peers, so give each peer a file of its own.
 * @retval pcclInternalError  The file cannot be written; pcclGetLastError has the system's reason.
 * @retval pcclInvalidUsage   A wait hook makes this call while a join overwrites a large state that is fresh or loaded. */
PCCL_EXPORT pcclResult_t pcclTrainerSave(const pcclTrainer_t *trainer, const char *path);
/** As pcclTrainerSave, at any step, with this peer's whole state: also its own parameters, its place in the round and the
 * averages in flight. Blocks until those have arrived, and does not change the course of training. Give each peer its own file.
 *
 * Peers that load their files of one step and found a run together (see `min_peers`) continue with the bits of the unbroken run.
 * Gossip and push-sum lose the models that were in flight. pcclMethodAutoDiLoCo does not wait, and its bits depend on timing. A
 * peer that joins a run with members is an ordinary newcomer.
 * @retval pcclRankConnectionLost  pcclTrainerInterrupt was called.
 * @retval pcclInvalidUsage        Another call of the trainer is running, as when a signal handler makes this one. */
PCCL_EXPORT pcclResult_t pcclTrainerSaveExact(pcclTrainer_t *trainer, const char *path);
/** Reads a file that pcclTrainerSave or pcclTrainerSaveExact wrote for the same tensors, with any method and settings. Sets the
 * parameters as well. Only before pcclTrainerJoin. If the run already has members, pcclTrainerJoin then replaces the loaded state
 * by that of the run. An exact checkpoint of more than 4 MiB is read again by pcclTrainerJoin: until then the file may be
 * renamed, replaced or removed, but not written to.
 * @retval pcclInvalidArgument  The file does not exist, is damaged, or belongs to other tensors. Nothing was changed. */
PCCL_EXPORT pcclResult_t pcclTrainerLoad(pcclTrainer_t *trainer, const char *path);

#ifdef __cplusplus
}
#endif

#endif
