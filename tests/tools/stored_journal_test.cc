// The journal in a store, as parts and patches.
#include "ha/patch.h"
#include "ha/stored_journal.h"

#include <algorithm>
#include <map>
#include <random>

#include <gtest/gtest.h>

namespace pccl::tools {
namespace {

struct Interrupted {};

class JournalInStore : public testing::Test {
protected:
    Shelf shelf() {
        return {
            [this](const std::string &key) { return values.contains(key) ? std::optional(values.at(key)) : std::nullopt; },
            [this](const std::string &key, const std::string &value) {
                if (writes_left-- == 0) throw Interrupted();
                EXPECT_LT(value.size(), StoredJournal::kPartBytes + 4096);
                written += (values[key] = value).size();
            },
            [this](const std::string &begin, const std::string &end) {
                values.erase(values.lower_bound(begin), values.lower_bound(end));
            },
            [this](std::int64_t revision) { return compacted.emplace_back(revision) + 1; },
        };
    }
    std::string noise(std::size_t size) {
        std::string text(size, '\0');
        std::ranges::generate(text, [&] { return static_cast<char>(random() % 3 == 0 ? 0 : random()); });
        return text;
    }
    void change(std::string &content) {
        if (random() % 8 == 0) content.resize(1 + random() % 600'000);
        const std::size_t at = random() % content.size(),
                          size = std::min<std::size_t>(content.size() - at, 1U << (random() % 20));
        content.replace(at, size, noise(size));
    }

    std::mt19937 random{static_cast<unsigned>(testing::UnitTest::GetInstance()->current_test_info()->line())};
    std::map<std::string, std::string> values;
    std::vector<std::int64_t> compacted;
    std::size_t written = 0;
    int writes_left = -1;
};

TEST_F(JournalInStore, InterruptedWriteLeavesTheFormerContent) {
    std::string content = noise(100'000);
    std::optional<std::string> stored;
    for (int leader = 0; leader < 100; ++leader) {
        StoredJournal journal(shelf());
        ASSERT_TRUE(journal.load() == stored) << leader;
        writes_left = static_cast<int>(random() % 12);
        try {
            for (;; stored = content) {
                change(content);
                journal.store(content);
            }
        } catch (const Interrupted &) {
            EXPECT_LT(values.size(), 60U) << "old parts stay";
        }
    }
}

TEST_F(JournalInStore, SmallChangeOfALargeFileIsASmallWrite) {
    std::string content = noise(3'000'000);
    StoredJournal journal(shelf());
    journal.store(content);
    written = 0;
    for (int round = 0; round < 100; ++round) {
        content.replace(5000, 8, noise(8));
        journal.store(content);
        journal.store(content);
    }
    EXPECT_LT(written, 100U * 100);
    EXPECT_TRUE(StoredJournal(shelf()).load() == content);
}

TEST_F(JournalInStore, HistoryIsCompactedAcrossLeaders) {
    std::string content = noise(4 << 20);
    for (int leader = 0; leader < 32; ++leader) {
        StoredJournal journal(shelf());
        (void)journal.load();
        std::rotate(content.begin(), content.begin() + 1, content.end());
        journal.store(content);
    }
    ASSERT_GE(compacted.size(), 2U);
    EXPECT_LE(compacted.size(), written / StoredJournal::kCompactBytes);
    EXPECT_EQ(compacted[0], 0);
    EXPECT_EQ(compacted[1], 1) << "the revision of the last time";
}

TEST_F(JournalInStore, MissingPartIsRefused) {
    StoredJournal(shelf()).store(noise(10'000));
    values.erase(std::prev(values.end()));
    EXPECT_THROW((void)StoredJournal(shelf()).load(), std::runtime_error);
}

TEST_F(JournalInStore, DamagedPatchStaysInsideItsFile) {
    const std::string patch = patches_between("", noise(200), 4096).front();
    for (std::size_t at = 8; at < patch.size(); ++at) {
        std::string damaged = patch, content;
        damaged[at] = static_cast<char>(~damaged[at]);
        (void)apply_patch(damaged, content);
        (void)apply_patch(patch.substr(0, at), content);
        EXPECT_EQ(content.size(), 200U);
    }
    std::string content;
    EXPECT_FALSE(apply_patch(std::string(8, '\xff'), content));
}

}  // namespace
}  // namespace pccl::tools
