// Identities, handshakes in memory, private folders and variables of the environment, for the tests of everything that uses TLS.
#pragma once

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include <gtest/gtest.h>
#include <openssl/x509v3.h>
#include <unistd.h>

#include "system/files.h"
#include "tls/authority.h"
#include "tls/session.h"

namespace pccl::tls {

/// The value, or the end of the test program with the error.
template <class T> T must(Result<T> result) {
    if (result) return std::move(*result);
    ADD_FAILURE() << result.error().what;
    std::abort();
}

/// A folder with mode 0700, which is removed at the end.
class PrivateFolder {
public:
    PrivateFolder() : path_((std::filesystem::temp_directory_path() / "pccl-test-XXXXXX").string()) {
        if (!::mkdtemp(path_.data())) std::abort();
    }
    ~PrivateFolder() { std::filesystem::remove_all(path_); }
    PrivateFolder(const PrivateFolder &) = delete;
    PrivateFolder &operator=(const PrivateFolder &) = delete;

    const std::string &path() const { return path_; }
    std::string operator/(const std::string &name) const { return path_ + "/" + name; }
    /// Creates a file and returns its path.
    std::string write(const std::string &name, const std::string &content, unsigned mode = 0600) const {
        const std::string path = *this / name;
        std::ofstream(path, std::ios::binary) << content;
        std::filesystem::permissions(path, std::filesystem::perms(mode));
        if (mode == 0600) sys::restrict_to_owner(path);
        return path;
    }

private:
    std::string path_;
};

/// Variables of the environment that are unset, or set by the test, until the end of this object.
class Environment {
public:
    explicit Environment(std::vector<const char *> names) {
        for (const char *name : names) {
            const char *value = std::getenv(name);
            old_.emplace_back(name, value ? std::optional<std::string>(value) : std::nullopt);
            ::unsetenv(name);
        }
    }
    ~Environment() {
        for (const auto &[name, value] : old_) {
            if (value)
                ::setenv(name, value->c_str(), 1);
            else
                ::unsetenv(name);
        }
    }
    Environment(const Environment &) = delete;
    Environment &operator=(const Environment &) = delete;

private:
    std::vector<std::pair<const char *, std::optional<std::string>>> old_;
};

inline Secret run_secret(std::uint8_t byte = 1) {
    Secret secret;
    secret.fill(byte);
    return secret;
}

/// A run with its authority.
class TestRun {
public:
    static constexpr Duration kHour = std::chrono::hours(1);

    PeerName name_of(std::uint64_t peer) const { return {label, PeerId{peer}}; }
    Identity peer(std::uint64_t id) const {
        auto key = must(PrivateKey::generate());
        auto certificate = must(authority.issue_peer(key.public_key(), label, PeerId{id}, now, kHour));
        return {std::move(key), {std::move(certificate)}};
    }
    Identity master() const {
        auto key = must(PrivateKey::generate());
        auto certificate = must(authority.issue_master(key.public_key(), now, kHour));
        return {std::move(key), {std::move(certificate), authority.certificate()}};
    }
    /// For the lanes of a peer.
    std::shared_ptr<const Context> lanes_of(std::uint64_t id, RecordKind best = RecordKind::aegis) const {
        const Identity identity = peer(id);
        return must(Context::create(Kind::lane, &identity, {{authority.certificate()}, std::nullopt}, best));
    }
    std::shared_ptr<const Context> master_context() const {
        const Identity identity = master();
        return must(Context::create(Kind::control, &identity, {}));
    }
    /// For the control connection of a peer with a join string.
    std::shared_ptr<const Context> joining() const {
        return must(Context::create(Kind::control, nullptr, {{}, authority.key_hash()}));
    }

    WallTime now = std::chrono::system_clock::now();
    Authority authority = must(Authority::create(now));
    RunLabel label = RunLabel::of(run_secret());
};

/// As an operator's own PKI: a certificate that signs itself. `names`: as in openssl.cnf, for example "DNS:master,IP:127.0.0.1".
inline Identity own_certificate(const std::string &names) {
    auto key = must(PrivateKey::generate());
    X509 *const x509 = X509_new();
    X509_set_version(x509, X509_VERSION_3);
    ASN1_INTEGER_set(X509_get_serialNumber(x509), 1);
    X509_gmtime_adj(X509_getm_notBefore(x509), -60);
    X509_gmtime_adj(X509_getm_notAfter(x509), 3600);
    X509_set_pubkey(x509, key.native());
    X509_NAME *const name = X509_NAME_new();
    X509_NAME_add_entry_by_txt(name, "CN", MBSTRING_ASC, reinterpret_cast<const unsigned char *>("operator"), -1, -1, 0);
    X509_set_subject_name(x509, name);
    X509_set_issuer_name(x509, name);
    X509_NAME_free(name);
    X509_EXTENSION *const extension = X509V3_EXT_conf_nid(nullptr, nullptr, NID_subject_alt_name, names.c_str());
    X509_add_ext(x509, extension, -1);
    X509_EXTENSION_free(extension);
    X509_sign(x509, key.native(), EVP_sha256());
    return {std::move(key), {must(Certificate::adopt(x509))}};
}

/// The result of a handshake in memory.
struct Shaken {
    using Handshake = StreamSecurity::Handshake;
    bool done() const { return dialler == Handshake::done && acceptor == Handshake::done; }
    Handshake dialler = Handshake::needs_input, acceptor = Handshake::needs_input;
    std::vector<std::byte> to_dialler;  ///< sent after the dialler had finished: the alert of an acceptor that refuses it
};

/// Delivers at most `step` bytes per call, until both ends are done or one failed and the other has read its alert.
inline Shaken shake(Session &dialler, Session &acceptor, std::size_t step = SIZE_MAX) {
    Shaken result;
    std::vector<std::byte> to_acceptor;
    const auto deliver = [step](std::vector<std::byte> &bytes, Session &to, Shaken::Handshake &state,
                                std::vector<std::byte> &answer) {
        while (state == Shaken::Handshake::needs_input && !bytes.empty()) {
            const std::size_t some = std::min(step, bytes.size());
            state = to.handshake(std::span(bytes).first(some), answer);
            bytes.erase(bytes.begin(), bytes.begin() + static_cast<std::ptrdiff_t>(some));
        }
    };
    result.dialler = dialler.handshake({}, to_acceptor);
    while (!to_acceptor.empty() && result.acceptor == Shaken::Handshake::needs_input) {
        deliver(to_acceptor, acceptor, result.acceptor, result.to_dialler);
        deliver(result.to_dialler, dialler, result.dialler, to_acceptor);
    }
    return result;
}

inline std::vector<std::byte> pattern(std::size_t bytes) {
    std::vector<std::byte> data(bytes);
    for (std::size_t i = 0; i < bytes; ++i)
        data[i] = static_cast<std::byte>(i * 7 + i / 251);
    return data;
}

inline iovec part_of(std::span<const std::byte> bytes) { return {const_cast<std::byte *>(bytes.data()), bytes.size()}; }

/// One record with bytes from the front of `plain`, which loses them.
template <class Sealer> std::vector<std::byte> sealed_record(Sealer &sealer, std::span<const std::byte> &plain) {
    std::vector<std::byte> record(StreamSecurity::kMaxRecord);
    const iovec part = part_of(plain);
    const auto sealed = sealer.seal({&part, 1}, record);
    EXPECT_GT(sealed.taken, 0u);
    EXPECT_GT(sealed.made, sealed.taken);
    record.resize(sealed.made);
    plain = plain.subspan(sealed.taken);
    return record;
}

/// The records of all bytes, one after the other.
template <class Sealer> std::vector<std::byte> sealed(Sealer &sealer, std::span<const std::byte> plain) {
    std::vector<std::byte> records;
    while (!plain.empty() && !testing::Test::HasFailure()) {
        const auto record = sealed_record(sealer, plain);
        records.insert(records.end(), record.begin(), record.end());
    }
    return records;
}

/// Everything that was decrypted, and why the reading ended.
struct Read {
    std::vector<std::byte> plain;
    StreamSecurity::Opened::State end = StreamSecurity::Opened::State::done;
};

/// Delivers `step` more bytes whenever the reader needs input, and reads into parts of `room` bytes.
template <class Opener> Read read_all(Opener &opener, std::span<const std::byte> from, std::size_t step, std::size_t room) {
    using State = StreamSecurity::Opened::State;
    Read read;
    std::vector<std::byte> in, into(room);
    for (;;) {
        const iovec part = part_of(into);
        const auto opened = opener.open(in, {&part, 1});
        read.plain.insert(read.plain.end(), into.begin(), into.begin() + static_cast<std::ptrdiff_t>(opened.made));
        in.erase(in.begin(), in.begin() + static_cast<std::ptrdiff_t>(opened.consumed));
        read.end = opened.state;
        if (opened.state == State::done) continue;
        if (opened.state != State::needs_input || from.empty()) return read;
        const auto more = from.first(std::min(step, from.size()));
        in.insert(in.end(), more.begin(), more.end());
        from = from.subspan(more.size());
    }
}

}  // namespace pccl::tls
