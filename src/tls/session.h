// One connection's TLS 1.3. OpenSSL makes the handshake, and the records unless the ends agree on those of aegis_records.h.
// One thread at a time makes the handshake. A lock then lets one thread seal while another one opens.
#pragma once

#include <array>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>

#include <openssl/ssl.h>

#include "net/stream_security.h"
#include "tls/context.h"
#include "tls/memory_wire.h"

namespace pccl::tls {

/// The beginning of the reason why a handshake has failed, if the other end has sent an alert.
inline constexpr const char *kRefusedByOtherEnd = "the other end refused the handshake: ";
/// The reason why a connection has failed, if one of its records is not genuine.
inline constexpr const char *kBadRecord = "a record does not authenticate: it was changed, lost, repeated or moved on its way";

/// A secret of the two ends of a link, from the handshake of its first lane. The other lanes resume with it, without signatures.
using LinkSecret = std::array<std::uint8_t, 32>;

/// The requirements of the dialling end.
struct Expectation {
    std::optional<PeerName> peer;  ///< the name in its certificate
    std::string host;              ///< the host or address in its certificate; "": not checked
    /// Resume the link with this name and secret, if the other end knows it.
    std::string link = {};
    std::optional<LinkSecret> secret = {};
    bool master = false;  ///< the certificate must be a master's: the authority of a run signs those of its peers as well
    std::string server_name = {};  ///< sent in the first message, unless it is an address; firewalls filter by it
};

class Session final : public StreamSecurity {
public:
    /// The secret of a link that may be resumed, and the peer at its other end.
    struct KnownLink {
        LinkSecret secret{};
        PeerName peer;
    };
    using FindLink = std::function<std::optional<KnownLink>(std::string_view link)>;

    /// For the dialling end.
    static std::unique_ptr<Session> connect(std::shared_ptr<const Context> context, Expectation expect);
    /// For the accepting end. `find_link` must remain valid until the handshake has ended.
    static std::unique_ptr<Session> accept(std::shared_ptr<const Context> context, FindLink find_link = {});
    ~Session() override;

    Handshake handshake(std::span<const std::byte> arrived, std::vector<std::byte> &to_send) override;
    std::vector<std::byte> take_rest() override;
    Records take_records(const std::shared_ptr<StreamSecurity> &self) override;
    Sealed seal(std::span<const iovec> parts, std::span<std::byte> out) override;
    Opened open(std::span<std::byte> in, std::span<const iovec> parts) override;
    std::size_t buffered() const override;
    std::size_t seal_end(std::span<std::byte> out) override;
    std::string why() const override;

    // After the handshake.
    /// The name in the other end's certificate, or of the resumed link. Nullopt: it showed none.
    const std::optional<PeerName> &peer() const { return peer_; }
    bool showed_certificate() const { return showed_certificate_; }
    bool resumed() const { return resumed_; }
    /// The records on which the ends have agreed.
    RecordKind record_kind() const { return record_kind_; }
    /// For the further lanes of the link. Lanes only.
    const LinkSecret &link_secret() const { return link_secret_; }

    /// The handshake failed because the other end's first bytes were not TLS.
    bool not_tls() const { return not_tls_; }

    /// A key serves this many records, 64 GiB at most: far below the limit of 2^24.5 full records (RFC 8446, section 5.5).
    static constexpr std::uint64_t kRecordsPerKey = std::uint64_t{1} << 22;
    /// For tests: continues as if this many records had been sealed with the present key.
    void skip_records(std::uint64_t records) { records_ = records; }

private:
    struct FreeSsl {
        void operator()(SSL *ssl) const { SSL_free(ssl); }
    };
    struct Callbacks;
    friend void install_session_callbacks(SSL_CTX *context);

    Session(std::shared_ptr<const Context> context, bool dials);
    bool verify(X509_STORE_CTX *store);
    bool check_names(X509 *leaf);
    bool finish();
    Opened not_opened(std::size_t consumed);
    std::string queued_error(const std::string &fallback) const;

    std::shared_ptr<const Context> context_;
    const bool dials_;
    Expectation expect_;
    FindLink find_link_;
    MemoryWire wire_;
    std::unique_ptr<SSL, FreeSsl> ssl_;
    std::vector<std::byte> rest_;  ///< arrived behind the handshake
    std::uint64_t records_ = 0;    ///< sealed with the present key
    bool shaken_ = false, opened_any_ = false;
    std::optional<PeerName> peer_;
    LinkSecret link_secret_{};
    bool showed_certificate_ = false, resumed_ = false, not_tls_ = false, heard_ = false;
    RecordKind record_kind_ = RecordKind::tls;
    bool records_taken_ = false;
    std::string why_;
    mutable std::mutex mutex_;  ///< It guards the state of the records, and `why_`.
};

}  // namespace pccl::tls
