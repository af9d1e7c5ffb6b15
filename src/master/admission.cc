// See admission.h.
#include "master/admission.h"

#include "master/key_folder.h"
#include "tls/join_string.h"
#include "tls/pki_files.h"

namespace pccl::master {
namespace {

/// The certificate of a master is made when it starts, and is valid for longer than any run.
constexpr Duration kMasterLifetime = std::chrono::hours(24 * 365 * 10);

std::string text_of(const tls::Der &der) { return {reinterpret_cast<const char *>(der.data()), der.size()}; }
std::span<const std::byte> bytes_of(const std::string &text) { return std::as_bytes(std::span(text)); }
tls::WallTime now() { return std::chrono::system_clock::now(); }

}  // namespace

Result<std::unique_ptr<Admission>> Admission::create(const Security &security, const std::string &journal) {
    std::unique_ptr<Admission> admission(new Admission(security));
    if (security.insecure) return admission;
    if (!journal.empty()) {
        admission->folder_ = key_folder_of(journal);
        PCCL_TRY(check_key_folder(admission->folder_));
    }
    auto authority = journal.empty() ? tls::Authority::create() : tls::Authority::open(admission->folder_);
    if (!authority) return authority.error();
    admission->authority_.emplace(std::move(*authority));
    auto tokens = TokenStore::open(journal.empty() ? ":memory:" : admission->folder_ + "/" + TokenStore::kFile);
    if (!tokens) return tokens.error();
    admission->tokens_ = std::move(*tokens);
    if (!journal.empty()) PCCL_TRY(mark_key_folder(admission->folder_));
    if (const Status ready = admission->own_pki() ? admission->reload() : admission->issue_own(); !ready) return ready.error();
    return admission;
}

Status Admission::issue_own() {
    auto key = tls::PrivateKey::generate();
    if (!key) return key.error();
    auto certificate = authority_->issue_master(key->public_key(), now(), kMasterLifetime);
    if (!certificate) return certificate.error();
    const tls::Identity identity{std::move(*key), {std::move(*certificate), authority_->certificate()}};
    auto context = tls::Context::create(tls::Kind::control, &identity, {});
    if (!context) return context.error();
    context_ = std::move(*context);
    return {};
}

Status Admission::reload() {
    if (!own_pki()) return {};
    const auto identity = tls::load_identity(security_.certificate_file, security_.key_file);
    if (!identity) return identity.error();
    auto authorities = tls::load_certificates(security_.client_authority_file);
    if (!authorities) return authorities.error();
    auto context = tls::Context::create(tls::Kind::control, &*identity, {std::move(*authorities), std::nullopt});
    if (!context) return context.error();
    context_ = std::move(*context);
    return {};
}

Status Admission::admit(const tls::Session &session, const wire::Credentials &credentials) {
    if (own_pki()) {
        if (session.showed_certificate()) return {};
        return Error{pcclMasterConnectionFailed, "it showed no certificate"};
    }
    if (credentials.token.empty())
        return Error{pcclMasterConnectionFailed,
                     "it sent no token. Set PCCL_MASTER to the join string that this master printed when it started"};
    const auto token = tokens_->check(credentials.token, now());
    if (!token) return Error{pcclMasterConnectionFailed, token.error().what};
    if (token->role == Role::peer) return {};
    return Error{pcclMasterConnectionFailed, "its token " + token->id + " has the role " + to_string(token->role) +
                                                 ", which may not join. Use a token with the role peer"};
}

bool Admission::may_observe(const tls::Session &session, const wire::Credentials &credentials) {
    if (own_pki()) return session.showed_certificate();
    return !credentials.token.empty() && tokens_->check(credentials.token, now());
}

Result<std::string> Admission::admin(const std::string &text) {
    if (plain()) return std::string("an operator");
    const std::string remedy =
        "To change the run, use a token with the role admin: `pccl-master token new --role admin` makes one";
    const auto join = tls::is_join_string(text) ? tls::parse_join_string(text) : Result<tls::JoinString>(tls::JoinString{});
    const std::string secret = join && !join->token.empty() ? join->token : text;
    if (!tls::is_token_secret(secret)) return Error{pcclInvalidArgument, "no valid token was given. " + remedy};
    const auto token = tokens_->check(secret, now());
    if (!token) return token.error();
    if (token->role == Role::admin) return "token " + token->id;
    return Error{pcclInvalidArgument, "the token " + token->id + " has the role " + to_string(token->role) + ". " + remedy};
}

Result<wire::Certificates> Admission::certify(const std::string &public_key, const Secret &run, PeerId peer) const {
    const tls::WallTime at = now();
    const auto certificate =
        authority_->issue_peer(bytes_of(public_key), tls::RunLabel::of(run), peer, at, security_.certificate_lifetime);
    if (!certificate) return certificate.error();
    const auto ms = [](auto duration) {
        return static_cast<std::uint64_t>(std::chrono::duration_cast<std::chrono::milliseconds>(duration).count());
    };
    return wire::Certificates{text_of(certificate->to_der()), text_of(authority_->certificate().to_der()),
                              ms(at.time_since_epoch()), ms(security_.certificate_lifetime)};
}

Result<std::string> Admission::join_string(const std::vector<HostPort> &addresses) {
    if (plain()) return std::string();
    tls::JoinString join{addresses, std::nullopt, ""};
    if (!own_pki()) {
        const auto token = tokens_->ensure_first_token(now());
        if (!token) return token.error();
        join.authority = authority_->key_hash();
        join.token = token->secret;
        if (!folder_.empty()) {
            if (const Status written = write_address(folder_, addresses); !written) return written.error();
        }
    }
    return to_string(join);
}

}  // namespace pccl::master
