// Measures encryption on one core: TLS records, and the cipher alone. Speeds count plain bytes. The records have 64 bytes, as
// control messages, 4 KiB, or 16 KiB, as bulk data.
#include <benchmark/benchmark.h>

#include <array>
#include <stdexcept>
#include <utility>
#include <vector>

#include <openssl/evp.h>

#include "tls/authority.h"
#include "tls/context.h"
#include "tls/session.h"

namespace pccl::tls {
namespace {

template <class T> T must(Result<T> result) {
    if (!result) throw std::runtime_error(result.error().what);
    return std::move(*result);
}

void count_bytes(benchmark::State &state) { state.SetBytesProcessed(state.iterations() * state.range(0)); }

/// Encrypts and decrypts a record.
void records(benchmark::State &state) {
    const Authority authority = must(Authority::create());
    PrivateKey key = must(PrivateKey::generate());
    const Identity identity{
        key,
        {must(authority.issue_master(key.public_key(), std::chrono::system_clock::now(), std::chrono::hours(1))),
         authority.certificate()}};
    const auto sender = Session::connect(must(Context::create(Kind::control, nullptr, {{}, authority.key_hash()})), {});
    const auto receiver = Session::accept(must(Context::create(Kind::control, &identity, {})));
    std::vector<std::byte> there, back;
    for (int i = 0; i < 2; ++i) {
        (void)sender->handshake(std::exchange(back, {}), there);
        (void)receiver->handshake(std::exchange(there, {}), back);
    }
    std::vector<std::byte> plain(static_cast<std::size_t>(state.range(0))), out(plain.size());
    std::vector<std::byte> record(StreamSecurity::kMaxRecord);
    const iovec from{plain.data(), plain.size()}, to{out.data(), out.size()};
    for (auto _ : state) {
        const auto sealed = sender->seal({&from, 1}, record);
        const auto opened = receiver->open(std::span(record).first(sealed.made), {&to, 1});
        if (opened.made != plain.size()) state.SkipWithError("a record does not authenticate");
    }
    count_bytes(state);
}

/// Encryption and decryption without records, by a cipher of OpenSSL.
void cipher(benchmark::State &state, const char *name) {
    EVP_CIPHER *const kind = EVP_CIPHER_fetch(nullptr, name, nullptr);
    const std::array<unsigned char, 16> key{1};
    const std::array<unsigned char, 12> nonce{2};
    EVP_CIPHER_CTX *const context = EVP_CIPHER_CTX_new();
    std::vector<unsigned char> plain(static_cast<std::size_t>(state.range(0))), out(plain.size() + 16);
    int made = 0;
    for (auto _ : state) {
        for (const int encrypt : {1, 0}) {
            EVP_CipherInit_ex2(context, kind, key.data(), nonce.data(), encrypt, nullptr);
            EVP_CipherUpdate(context, out.data(), &made, plain.data(), static_cast<int>(plain.size()));
        }
        benchmark::DoNotOptimize(out.data());
    }
    EVP_CIPHER_CTX_free(context);
    EVP_CIPHER_free(kind);
    count_bytes(state);
}

/// Both sides of the handshake of a lane: with certificates (0), as the first lane of a link, or resumed (1).
void lane_handshake(benchmark::State &state) {
    const Authority authority = must(Authority::create());
    const RunLabel run = RunLabel::of(Secret{});
    const auto context_of = [&](PeerId peer) {
        PrivateKey key = must(PrivateKey::generate());
        const Identity identity{
            key,
            {must(authority.issue_peer(key.public_key(), run, peer, std::chrono::system_clock::now(), std::chrono::hours(1)))}};
        return must(Context::create(Kind::lane, &identity, {{authority.certificate()}, std::nullopt}));
    };
    const auto one = context_of(PeerId{1}), other = context_of(PeerId{2});
    const bool resumes = state.range(0) == 1;
    const LinkSecret secret{7};
    for (auto _ : state) {
        Expectation expect;
        expect.peer = PeerName{run, PeerId{2}};
        expect.link = "1-2-1";
        if (resumes) expect.secret = secret;
        const auto dialler = Session::connect(one, expect);
        const auto acceptor = Session::accept(other, [&](std::string_view) {
            return resumes ? std::optional(Session::KnownLink{secret, {run, PeerId{1}}}) : std::nullopt;
        });
        std::vector<std::byte> to_acceptor, to_dialler;
        auto done = StreamSecurity::Handshake::needs_input;
        for (int i = 0; i < 3 && done == StreamSecurity::Handshake::needs_input; ++i) {
            to_acceptor.clear();
            (void)dialler->handshake(to_dialler, to_acceptor);
            to_dialler.clear();
            done = acceptor->handshake(to_acceptor, to_dialler);
        }
        if (done != StreamSecurity::Handshake::done || acceptor->resumed() != resumes)
            state.SkipWithError("the handshake failed");
    }
}

void sizes(benchmark::internal::Benchmark *bench) { bench->Arg(64)->Arg(4 << 10)->Arg(16 << 10); }

BENCHMARK(lane_handshake)->Arg(0)->Arg(1);
BENCHMARK(records)->Apply(sizes);
BENCHMARK_CAPTURE(cipher, aes_128_gcm, "AES-128-GCM")->Apply(sizes);
BENCHMARK_CAPTURE(cipher, aes_128_ocb, "AES-128-OCB")->Apply(sizes);

}  // namespace
}  // namespace pccl::tls

BENCHMARK_MAIN();
