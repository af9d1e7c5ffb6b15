// The private copy of libsodium: its cipher gives the standard's bytes, and it shares nothing with another copy in the process.
#include "tls/sodium.h"

#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "unit/hex_bytes.h"

namespace pccl::tls {
namespace {

/// Test vector 3 for AEGIS-128L of RFC 10032, with the tag of 256 bits.
class SodiumCipher : public testing::Test {
protected:
    using Octets = std::vector<unsigned char>;

    static Octets octets(std::string_view digits) {
        Octets made;
        for (const std::byte byte : from_hex(digits))
            made.push_back(static_cast<unsigned char>(byte));
        return made;
    }

    void SetUp() override {
        if (sodium() == nullptr) GTEST_SKIP() << why_no_sodium();
    }

    int decrypt(Octets &into, const Octets &with_tag) const {
        return sodium()->decrypt(into.data(), nullptr, sealed.data(), sealed.size(), with_tag.data(), associated.data(),
                                 associated.size(), nonce.data(), key.data());
    }

    const Octets key = octets("10010000000000000000000000000000");
    const Octets nonce = octets("10000200000000000000000000000000");
    const Octets associated = octets("0001020304050607");
    const Octets message = octets("000102030405060708090a0b0c0d0e0f 101112131415161718191a1b1c1d1e1f");
    const Octets sealed = octets("79d94593d8c2119d7e8fd9b8fc77845c 5c077a05b2528b6ac54b563aed8efe84");
    const Octets tag = octets("022cb796fe7e0ae1197525ff67e30948 4cfbab6528ddef89f17d74ef8ecd82b3");
};

TEST_F(SodiumCipher, GivesTheKnownAnswer) {
    EXPECT_EQ(why_no_sodium(), "");
    Octets output(message.size());
    Octets made_tag(tag.size());
    unsigned long long tag_bytes = 0;
    ASSERT_EQ(sodium()->encrypt(output.data(), made_tag.data(), &tag_bytes, message.data(), message.size(), associated.data(),
                                associated.size(), nullptr, nonce.data(), key.data()),
              0);
    EXPECT_EQ(output, sealed);
    EXPECT_EQ(made_tag, tag);
    EXPECT_EQ(tag_bytes, tag.size());
    ASSERT_EQ(decrypt(output, tag), 0);
    EXPECT_EQ(output, message);
}

TEST_F(SodiumCipher, BadTagLeavesOnlyZeros) {
    Octets bad_tag = tag;
    bad_tag.back() ^= 1U;
    Octets output(message.size(), 0xEE);
    EXPECT_EQ(decrypt(output, bad_tag), -1);
    EXPECT_THAT(output, testing::Each(0));
}

}  // namespace
}  // namespace pccl::tls
