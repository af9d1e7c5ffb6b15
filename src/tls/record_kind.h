// The two kinds of records. Settings can name them without the headers of OpenSSL.
#pragma once

namespace pccl::tls {

/// The records that follow a handshake: those of TLS, or those of aegis_records.h. The ends of a lane agree on them through ALPN,
/// which the handshake authenticates.
enum class RecordKind { tls, aegis };

}  // namespace pccl::tls
