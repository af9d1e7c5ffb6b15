/* A relay that stands alone. It forwards the encrypted connections of peers that have no direct path. `pccl-relay` is the same as
 * a program, and `relay` in pcclMasterConfig_t starts one inside a master. All calls work before pcclInit, and from any thread.
 */
#ifndef PCCL_RELAY_H
#define PCCL_RELAY_H

#include <pccl/pccl.h>

#ifdef __cplusplus
extern "C" {
#endif

/** The default port of a relay that stands alone. */
#define PCCL_RELAY_PORT 48147

typedef struct pcclRelay_t pcclRelay_t;

/** Starts a relay on a thread of its own, and returns when the master has accepted it. If it loses the master later, it continues
 * to forward, and connects again.
 *
 * @param[in] config          The master's join string and the settings of security, as for a communicator. `advertise_address`
 *                            is the address at which peers reach the relay; NULL: the one that the master sees. Other fields are
 *                            ignored. NULL: the defaults, so that PCCL_MASTER is used.
 * @param[in] listen_address  As in pcclMasterConfig_t. NULL: all addresses of IPv4 and IPv6, and PCCL_RELAY_PORT.
 * @param[in] mbit_per_s      Limit of all forwarded bytes together; 0: none.
 * @param[out] relay_out      Owned by the caller, who passes it to pcclDestroyRelay.
 * @param[out] port_out       The port on which it listens. NULL if not wanted.
 * @retval pcclInvalidArgument         `relay_out` is NULL, or a value is invalid.
 * @retval pcclMasterConnectionFailed  The address cannot be bound, no master answers, or it refuses the join string. */
PCCL_EXPORT pcclResult_t pcclStartRelay(const pcclCommConfig_t *config, const char *listen_address, uint32_t mbit_per_s,
                                        pcclRelay_t **relay_out, uint16_t *port_out);

/** Ends the relay and its connections, and frees it. Peers make their links again through another relay.
 * @retval pcclInvalidArgument  `relay` is NULL. */
PCCL_EXPORT pcclResult_t pcclDestroyRelay(pcclRelay_t *relay);

#ifdef __cplusplus
}
#endif

#endif
