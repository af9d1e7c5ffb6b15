/* A master inside a program. `pccl-master` is the same as a program of its own. All calls here work before pcclInit, and from any
 * thread. */
#ifndef PCCL_MASTER_H
#define PCCL_MASTER_H

#include <pccl/pccl.h>

#ifdef __cplusplus
extern "C" {
#endif

/** Creates a master and binds its address. It serves no peer before pcclRunMaster. All calls on a master work before pcclInit.
 *
 * @param[in]  listen_address       0.0.0.0 or [::] for all addresses; port 0 for any free port, see pcclMasterGetPort.
 * @param[out] p_master_handle_out  Owned by the caller, who passes it to pcclDestroyMaster.
 * @retval pcclInvalidArgument         `p_master_handle_out` is NULL, or the address family is unknown.
 * @retval pcclMasterConnectionFailed  The address cannot be bound; pcclGetLastError has the system's reason. */
PCCL_EXPORT pcclResult_t pcclCreateMaster(ccoip_socket_address_t listen_address, pcclMasterInstance_t **p_master_handle_out);

/** All settings of a master. Set the defaults with pcclMasterConfigInit, then change fields. */
typedef struct pcclMasterConfig_t {
    size_t struct_size; /**< sizeof(pcclMasterConfig_t), set by pcclMasterConfigInit */
    /** "host:port", "[v6]:port", "[v6%zone]:port" or ":port" for all addresses of IPv4 and IPv6; default ":48148". On a host
     * without IPv4, 0.0.0.0 means [::]. The look-up of a name takes at most 15 s. */
    const char *listen_address;
    uint32_t heartbeat_timeout_ms; /**< a peer that is silent for longer is removed; at least 100, default 10000 */
    /** Calls that can never meet fail after this time (three times this time if a thread that is not blocked might still make
     * the matching call). A newcomer that no ring can include is refused after it. Default 10000. */
    uint32_t misuse_grace_ms;
    uint32_t max_connections; /**< limit of open connections, from peers and unauthenticated clients together; default 8192 */
    /** A file from which another process continues the run if this one ends. "new:FILE" starts a new run and renames an
     * existing file. Written when members or shared state change, never for a reduce. NULL: none, and the run ends with its
     * master. */
    const char *journal;
    /** Members that have not returned to a restarted master after this time are lost; default 10000. */
    uint32_t recovery_window_ms;
    /** A peer for which half of the other peers wait longer than this is named in the log; default 10000. */
    uint32_t straggler_after_ms;
    uint32_t remove_stragglers_after_ms; /**< and is removed after this time; default 0: never */
    /** 1: plain TCP, and everybody who reaches the port may join. PCCL_INSECURE=1 in the environment has the same effect.
     * Default 0: TLS, and peers join with a join string. */
    uint32_t insecure;
    /** "host" or "host:port" in the join string, or several with commas if the master can run on several machines, one at a time.
     * NULL: the address of the interface with the default route. */
    const char *advertise_address;
    /** The operator's own PKI instead of join strings: PEM files with the master's certificate, its private key, and the
     * authority that signs the certificates of peers. All three or none. */
    const char *certificate_file;
    const char *key_file;
    const char *client_authority_file;
    /** How long a peer's certificate for data links is valid; at least 1000, default 3600000. Peers renew it in time. */
    uint32_t certificate_lifetime_ms;
    /** The master ends when the last peer has left, or if none has come in a minute, as after pcclInterruptMaster. Default false.
     */
    bool end_when_empty;
    /** Called on the master's thread each time the journal was written, and before any peer receives a change, with the content
     * of the journal's file: `size` bytes that are valid during the call. A program can store a copy with which another machine
     * continues the run. If the file cannot be written, the content is the one that it should have; `size` is 0 if there is no
     * memory for it. The master waits until it returns. NULL: none. Needs `journal`. */
    void (*journal_changed)(const void *content, size_t size, void *context);
    void *journal_context; /**< passed to `journal_changed` */
    /** 1: the master's process also relays the encrypted connections of peers that find no direct path, at the master's port and
     * on a thread of its own. Default 0. */
    uint32_t relay;
    uint32_t relay_mbit_per_s; /**< limit of all relayed bytes together; default 0: none */
    /** 1: a newcomer is refused with pcclInvalidUsage if it cannot catch up in the background, or if the members have waited
     * `straggler_after_ms` while it receives the shared state. Default 0: the members wait for it. */
    uint32_t refuse_slow_newcomers;
} pcclMasterConfig_t;

/** Sets every field to its default.
 * The macro pcclMasterConfigInit passes the size of the caller's structure.
 * @retval pcclInvalidArgument  `config` is NULL. */
PCCL_EXPORT pcclResult_t pcclMasterConfigInitSized(pcclMasterConfig_t *config, size_t struct_size);
#define pcclMasterConfigInit(config) pcclMasterConfigInitSized((config), sizeof(pcclMasterConfig_t))
/** As pcclCreateMaster, with all settings.
 * @param[in]  config  Copied, including its strings.
 * @param[out] out     Owned by the caller, who passes it to pcclDestroyMaster.
 * @retval pcclInvalidArgument  An argument is NULL, or a value is invalid; or the journal is damaged, of a newer version, or in
 * use by another master. pcclGetLastError names the cause and what to do. A damaged journal is never used in part.
 * @retval pcclInternalError    The journal cannot be written; pcclGetLastError has the system's reason.
 * @retval pcclMasterConnectionFailed  The address cannot be bound; pcclGetLastError has the system's reason. */
PCCL_EXPORT pcclResult_t pcclCreateMasterWithConfig(const pcclMasterConfig_t *config, pcclMasterInstance_t **out);
/** Returns the port on which the master listens. If port 0 was requested, this is the port that the system chose.
 * @retval pcclInvalidArgument  An argument is NULL. */
PCCL_EXPORT pcclResult_t pcclMasterGetPort(const pcclMasterInstance_t *master_instance, uint16_t *port_out);
/** Copies the join string with which peers join this master: "pccl://host:port/K1...". It is a secret. With the operator's own
 * PKI it has no key; a master without TLS has an empty one.
 * @param[out] buffer  `capacity` bytes; the string ends with a NUL. NULL with a capacity of 0 to learn the length.
 * @param[out] length_out  The length without the NUL.
 * @retval pcclInvalidArgument  `master_instance` or `length_out` is NULL.
 * @retval pcclInvalidUsage     The buffer is too small; `length_out` is set. */
PCCL_EXPORT pcclResult_t pcclMasterGetJoinString(const pcclMasterInstance_t *master_instance, char *buffer, size_t capacity,
                                                 size_t *length_out);
/** Reads the files of the operator's own PKI again. New connections use them within a moment; existing ones are not affected. The
 * log has the outcome, and after an error the certificates in use are kept.
 * @retval pcclInvalidArgument  `master_instance` is NULL. */
PCCL_EXPORT pcclResult_t pcclMasterReloadCertificates(pcclMasterInstance_t *master_instance);

/** The parts of a master's status. */
typedef enum pcclStatusPart_t {
    pcclStatusRun = 0,     /**< JSON: members, newcomers, problems, operations, links and rates at this moment */
    pcclStatusEvents = 1,  /**< JSON: joins, losses, restarts, stalls; the last 2000 */
    pcclStatusSamples = 2, /**< JSON: world size, rates and published values every 5 s, for the last 6 hours */
    pcclStatusMetrics = 3  /**< metrics in the text format of Prometheus */
} pcclStatusPart_t;

/** Gives the status of the run as text. docs/reference/metrics.md has the fields. Can take two seconds if the master is busy.
 * Any thread; the master's thread is not delayed.
 *
 * @param[in] after    pcclStatusEvents: only events with a larger `number`. Otherwise ignored.
 * @param[in] receive  Called once before the function returns, with `length` bytes that are valid during the call. Names and
 * texts of peers are data from the network: do not use them as markup.
 * @param[in] context  Passed to `receive`.
 * @retval pcclInvalidArgument  `master_instance` or `receive` is NULL, or `part` is unknown.
 * @retval pcclInvalidUsage     The master does not run. */
PCCL_EXPORT pcclResult_t pcclMasterGetStatus(const pcclMasterInstance_t *master_instance, pcclStatusPart_t part, uint64_t after,
                                             void (*receive)(const char *text, size_t length, void *context), void *context);

/** As pcclMasterGetStatus, from a master elsewhere. The caller does not join the run. Blocks, for at most `connect_timeout_ms` at
 * each address of the master.
 *
 * @param[in] config  The master's address or join string, and the settings of security, as for a communicator; its other fields
 * are ignored. NULL: the defaults, so that PCCL_MASTER is used.
 * @retval pcclInvalidArgument         `receive` is NULL, or a value is invalid.
 * @retval pcclMasterConnectionFailed  No master answers, or it refuses the join string; pcclGetLastError has the reason. */
PCCL_EXPORT pcclResult_t pcclReadStatus(const pcclCommConfig_t *config, pcclStatusPart_t part, uint64_t after,
                                        void (*receive)(const char *text, size_t length, void *context), void *context);

/** The changes that an operator can make to a run. Each is an event of the run, with the id of the token that was used. */
typedef enum pcclRunAction_t {
    /** Peer `value` is asked to leave. Trainers leave after their next outer step; other programs use pcclIsLeaveRequested. With
     * a peer, its whole island leaves. */
    pcclActionDrain = 0,
    pcclActionRemove = 1, /**< peer `value` is removed at once: its calls fail with pcclInvalidUsage */
    pcclActionAdmit = 2,  /**< `value` 0: newcomers are refused, including after a restart of the master; 1: admitted again */
    pcclActionStragglerLimit = 3, /**< stragglers are removed after `value` milliseconds; 0: never. Until the master ends */
    pcclActionWriteTraces = 4,    /**< every peer writes a trace; see pcclWriteTrace. `value` is ignored */
    /** Trainers that wait for lost members (see pcclTrainerJoin) begin a new run at once. `value` is ignored. */
    pcclActionEndWait = 5,
    /** The master forgets the runs that have no members, so that their checkpoints do not win over older ones. `value` is
       ignored. */
    pcclActionForget = 6,
    /** Asks all trainers to save now. `value` is ignored. The call does not wait; the status of the run shows the outcome. */
    pcclActionSave = 7,
    /** As pcclActionSave, and all trainers leave after a last average. The run continues when a trainer is started again. */
    pcclActionPause = 8,
    /** As pcclActionSave, and all trainers end with one final model. */
    pcclActionFinish = 9,
    /** As pcclActionRemove, and the master refuses all newcomers from that peer's machine. A journal keeps that. */
    pcclActionKeepOut = 10,
    /** Ends pcclActionKeepOut for the peer that had the number `value`. */
    pcclActionLetIn = 11
} pcclRunAction_t;

/** Changes the run. Takes two seconds at most. Any thread.
 *
 * @param[in] token  A join string with the role admin (`pccl-master token new --role admin`), or its secret: the last part. A
 * master without TLS ignores it. NULL: this program itself makes the change, and needs no token.
 * @param[in] value  See pcclRunAction_t.
 * @retval pcclInvalidArgument  `master_instance` is NULL, `action` is unknown, no peer has this number, or the token may not
 * change the run.
 * @retval pcclInvalidUsage     The master does not run, or it has restarted and waits for its members. */
PCCL_EXPORT pcclResult_t pcclMasterCommandRun(pcclMasterInstance_t *master_instance, const char *token, pcclRunAction_t action,
                                              uint64_t value);
/** As pcclMasterCommandRun, for a master elsewhere. The caller does not join the run. Blocks as pcclReadStatus does.
 *
 * @param[in] config  As in pcclReadStatus; the join string needs the role admin.
 * @retval pcclMasterConnectionFailed  No master answers, or it refuses the join string; pcclGetLastError has the reason. */
PCCL_EXPORT pcclResult_t pcclCommandRun(const pcclCommConfig_t *config, pcclRunAction_t action, uint64_t value);

/** Adds a line to the events of the run, which operators see in `pccl-events` and on the status page: for example why a program
 * that starts peers has started one again. The caller does not join the run. Blocks as pcclReadStatus does.
 *
 * @param[in] config  As in pcclReadStatus.
 * @param[in] text    UTF-8, 1 to 4096 bytes. The master puts the caller's address before it.
 * @retval pcclInvalidArgument         `text` is NULL, empty or too long, or a value of `config` is invalid.
 * @retval pcclInvalidUsage            The run has been given 120 such lines within a minute.
 * @retval pcclMasterConnectionFailed  No master answers, or it refuses the join string; pcclGetLastError has the reason. */
PCCL_EXPORT pcclResult_t pcclReportEvent(const pcclCommConfig_t *config, const char *text);

/** Starts to serve peers on a thread of the master, and returns.
 * @retval pcclInvalidUsage  The master is running or has ended. Create another one. */
PCCL_EXPORT pcclResult_t pcclRunMaster(pcclMasterInstance_t *master_instance);
/** Asks the master to end. Peers see their connections close. Does not block.
 * @retval pcclInvalidUsage  The master is not running. */
PCCL_EXPORT pcclResult_t pcclInterruptMaster(pcclMasterInstance_t *master_instance);
/** Blocks until the master has ended.
 * @retval pcclInvalidUsage  The master was never started. */
PCCL_EXPORT pcclResult_t pcclMasterAwaitTermination(pcclMasterInstance_t *master_instance);
/** Ends the master if it is running, and frees it. */
PCCL_EXPORT pcclResult_t pcclDestroyMaster(pcclMasterInstance_t *master_instance);

#ifdef __cplusplus
}
#endif

#endif
