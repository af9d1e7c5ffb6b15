// Checks of pccl-doctor whose faults a test cannot cause on one machine.
#include "doctor/checks.h"

#include <gtest/gtest.h>

namespace pccl::doctor {
namespace {

TEST(Doctor, ReleasesMustAgree) {
    EXPECT_EQ(check_version("2.0.0", "2.0.0").grade, Grade::good);
    const Finding finding = check_version("2.1.0", "2.0.0");
    EXPECT_EQ(finding.grade, Grade::bad);
    EXPECT_EQ(finding.found, "the master has PCCL 2.1.0, and this machine 2.0.0");
    EXPECT_FALSE(finding.remedy.empty());
}

TEST(Doctor, ClocksMustAgreeWithinAMinute) {
    EXPECT_EQ(check_clock(59).grade, Grade::good);
    EXPECT_EQ(check_clock(-59).found, "this machine's clock is 59.0 s behind the master's");
    EXPECT_EQ(check_clock(61).grade, Grade::bad);
    EXPECT_EQ(check_clock(-3600).grade, Grade::bad);
}

TEST(Doctor, MentionsAnOpenSslWithoutWideCode) {
    const std::string wide = "flags : avx512bw vaes vpclmulqdq";
    EXPECT_NE(check_cipher({3, 0}, wide).found.find("install the wheel"), std::string::npos);
    EXPECT_EQ(check_cipher({3, 5}, wide).found, "AES-128-GCM of OpenSSL 3.5");
    EXPECT_EQ(check_cipher({3, 0}, "flags : aes avx512bw").found, "AES-128-GCM of OpenSSL 3.0");
    EXPECT_EQ(check_cipher({3, 0}, "flags : aes avx2 vaes vpclmulqdq").found, "AES-128-GCM of OpenSSL 3.0");
}

}  // namespace
}  // namespace pccl::doctor
