// libsodium in processes that have another copy of it, or OpenSSL's FIPS property. Each case starts a new process, because the
// first call of sodium() decides.
#include <cstdio>
#include <cstdlib>

#include <dlfcn.h>
#include <gtest/gtest.h>
#include <openssl/evp.h>

#include "system/libraries.h"
#include "tls/sodium.h"

namespace pccl::tls {
namespace {

class SodiumDeathTest : public testing::Test {
protected:
    static constexpr const char *kOlderSodium = "libsodium.so.23";

    void SetUp() override { GTEST_FLAG_SET(death_test_style, "threadsafe"); }

    [[noreturn]] static void end_with(const std::string &text) {
        std::fprintf(stderr, "%s\n", text.c_str());
        std::_Exit(0);
    }

    /// The older copy is not initialized, so it would tell ours that the processor has no AES instructions.
    static std::string load_after_older_copy() {
        void *const older = dlopen(kOlderSodium, RTLD_NOW | RTLD_GLOBAL);
        if (sodium() == nullptr) return why_no_sodium();
        if (dlsym(RTLD_DEFAULT, "crypto_aead_aegis128l_encrypt") != nullptr) return "our symbols are global";
        if (dlopen("libsodium.so.26", RTLD_NOW | RTLD_NOLOAD) != nullptr) return "our copy has the name of the system's";
        const auto initialize_older = reinterpret_cast<int (*)()>(dlsym(older, "sodium_init"));
        return initialize_older() == 0 ? "separate" : "the older copy was initialized";
    }

    static std::string load_with_fips_property() {
        static_cast<void>(why_no_aegis());  // The program has made a link before it turns the property on.
        EVP_default_properties_enable_fips(nullptr, 1);
        return why_no_aegis();
    }
};

TEST_F(SodiumDeathTest, OlderCopyInTheProcessStaysSeparate) {
    if (dlopen(kOlderSodium, RTLD_NOW | RTLD_LOCAL) == nullptr) GTEST_SKIP() << "this system has no older libsodium";
    // The new process repeats this test up to the statement, and must not load our copy before the older one.
    const bool is_first_process = !testing::internal::InDeathTestChild();
    if (is_first_process && sodium() == nullptr) GTEST_SKIP() << why_no_sodium();
    EXPECT_EXIT(end_with(load_after_older_copy()), testing::ExitedWithCode(0), "separate");
}

TEST_F(SodiumDeathTest, IsNotUsedUnderFips) {
    EXPECT_EXIT(end_with(load_with_fips_property()), testing::ExitedWithCode(0), "FIPS provider is in force");
}

/// The folder of a program can be /tmp, and its caller chooses argv[0].
TEST(SodiumOfAProgram, IsNotTakenFromItsFolder) { EXPECT_EQ(sys::folder_of_this_code(), ""); }

}  // namespace
}  // namespace pccl::tls
