// The account of shared epochs: any words are refused or give a sound account, and any reports keep it sound.
#include "check.h"
#include "input.h"
#include "train/epochs/sample_account.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    using pccl::train::SampleAccount;
    pccl::fuzz::Input input(data, size);
    const auto word = [&] { return input.one_in(4) ? input.take<std::uint64_t>() : std::uint64_t{input.take()}; };
    std::vector<std::uint64_t> words(input.below(24));
    std::ranges::generate(words, word);
    auto account = SampleAccount::unpack(words);
    while (account && account->slots() < 64 && !input.empty()) {
        if (input.one_in(4)) account->add_slots(1);
        std::vector<pccl::train::SampleReport> reports(account->slots());
        for (auto &report : reports)
            report = {word(), word(), word(), word(), word(), word()};
        const std::uint64_t done = account->done(), length = word();
        account->follow(reports, length, word());
        FUZZ_CHECK(account->flaw().empty() && account->done() >= done);
        FUZZ_CHECK(SampleAccount::unpack(account->pack()).has_value());
    }
    return 0;
}
