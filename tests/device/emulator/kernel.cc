// See kernel.h.
#include "kernel.h"

#include <algorithm>
#include <iterator>
#include <map>
#include <set>
#include <sstream>

#include "stop.h"

namespace emulator {
namespace {

using Words = std::vector<std::string>;

Words split(std::string text, std::string_view separators) {
    std::ranges::replace_if(
        text, [&](char c) { return separators.find(c) != std::string_view::npos; }, ' ');
    std::istringstream stream(text);
    return {std::istream_iterator<std::string>(stream), {}};
}

std::string_view body_of(std::string_view entry) {
    const std::size_t begin = entry.find("\n{") + 2;
    std::size_t end = begin;
    for (int depth = 1; depth > 0; ++end)
        depth += entry.at(end) == '{' ? 1 : entry[end] == '}' ? -1 : 0;
    return entry.substr(begin, end - begin);
}

class Reader {
public:
    explicit Reader(Kernel &kernel) : kernel_(kernel) { kernel_.registers.resize(registers_.size()); }

    void read(std::string_view body) {
        std::istringstream lines{std::string(body)};
        while (std::getline(lines, line_)) {
            line_.resize(std::min(line_.find("//"), line_.size()));
            Words words = split(line_, ",;{}[]|");
            if (words.empty() || words[0] == ".reg" || words[0] == ".pragma") continue;
            if (words[0].ends_with(':'))
                labels_[words[0].substr(0, words[0].size() - 1)] = kernel_.code.size();
            else
                kernel_.code.push_back(instruction(std::move(words)));
        }
        for (const auto &[at, label] : branches_)
            kernel_.code[at].offset = static_cast<std::int64_t>(labels_.at(label));
    }

private:
    [[noreturn]] void unknown(const std::string &what) const { stop("unknown: '" + what + "' in" + line_); }

    Instruction instruction(Words words) {
        Instruction made;
        if (words[0].starts_with('@')) {
            made.guard = register_of(words[0].substr(1));
            words.erase(words.begin());
        }
        const Words parts = split(words[0], ".");
        const auto opcode = opcodes_.find(parts[0]);
        if (opcode == opcodes_.end()) unknown(parts[0]);
        made.opcode = opcode->second;
        for (std::size_t i = 1; i < parts.size(); ++i)
            modify(made, parts[0], parts[i]);
        if (made.opcode == Opcode::bra) {
            branches_[kernel_.code.size()] = words.at(1);
            return made;
        }
        if (made.opcode == Opcode::mov && words.size() > 3) {
            if (words.size() != 4) unknown("a vector of four");
            made.opcode = line_.find('{') < line_.find(',') ? Opcode::unpack : Opcode::pack;
        }
        for (std::size_t i = 1; i < words.size(); ++i) {
            const std::size_t plus = words[i].find('+');
            if (plus != std::string::npos) made.offset = std::stoll(words[i].substr(plus + 1));
            made.operands.at(i - 1) = register_of(words[i].substr(0, plus));
        }
        return made;
    }

    void modify(Instruction &made, const std::string &opcode, const std::string &modifier) const {
        const bool numbered = modifier.size() > 1 && std::isdigit(static_cast<unsigned char>(modifier[1])) != 0;
        const auto number = static_cast<std::uint8_t>(numbered ? std::stoi(modifier.substr(1)) : 0);
        if (modifier == "pred")
            made.type = {'u', 1};
        else if (numbered && modifier[0] == 'v')
            made.elements = number;
        else if (numbered && (modifier[0] != 'f' || number >= 32))
            (made.type.kind == 0 ? made.type : made.source) = {modifier[0], number};
        else if (opcode == "setp" && comparisons_.contains(modifier))
            made.true_for = comparisons_.at(modifier);
        else if (modifier == "hi")
            made.high = true;
        else if (modifier == "param")
            made.parameter = true;
        else if (!implied_.contains(modifier) && !implied_.contains(opcode + "." + modifier))
            unknown(modifier);
    }

    std::uint32_t register_of(const std::string &word) {
        const auto [entry, is_new] = registers_.emplace(word, static_cast<std::uint32_t>(kernel_.registers.size()));
        if (is_new) kernel_.registers.push_back(first_value(word));
        return entry->second;
    }

    Word first_value(const std::string &word) const {
        constexpr Word kGarbage = 0xDEADBEEFDEADBEEF;
        if (word.find_first_of(".!") != std::string::npos) unknown(word);
        if (word.starts_with('%')) return kGarbage;
        if (word.starts_with(kernel_.name)) return word.ends_with("_param_0") ? 0 : kernel_.number_offset();
        if (word.starts_with("0f") || word.starts_with("0d")) return std::stoull(word.substr(2), nullptr, 16);
        return std::stoull(word, nullptr, 0);
    }

    using enum Opcode;
    const std::map<std::string, Opcode> opcodes_{
        {"abs", abs}, {"add", add},   {"and", bit_and}, {"atom", atom},  {"bar", bar},   {"bfi", bfi},   {"bra", bra},
        {"cvt", cvt}, {"cvta", cvta}, {"div", div},     {"ld", ld},      {"max", max},   {"min", min},   {"mov", mov},
        {"mul", mul}, {"neg", neg},   {"not", bit_not}, {"or", bit_or},  {"prmt", prmt}, {"rcp", rcp},   {"redux", redux},
        {"rem", rem}, {"ret", ret},   {"selp", selp},   {"setp", setp},  {"shf", shf},   {"shfl", shfl}, {"shl", shl},
        {"shr", shr}, {"st", st},     {"sub", sub},     {"xor", bit_xor}};
    const std::map<std::string, std::uint8_t> comparisons_{{"lt", kLess},
                                                           {"eq", kEqual},
                                                           {"gt", kGreater},
                                                           {"le", kLess | kEqual},
                                                           {"ne", kLess | kGreater},
                                                           {"ge", kGreater | kEqual},
                                                           {"num", kLess | kEqual | kGreater},
                                                           {"nan", kUnordered},
                                                           {"ltu", kLess | kUnordered},
                                                           {"equ", kEqual | kUnordered},
                                                           {"gtu", kGreater | kUnordered},
                                                           {"leu", kLess | kEqual | kUnordered},
                                                           {"neu", kLess | kGreater | kUnordered},
                                                           {"geu", kGreater | kEqual | kUnordered}};
    /// The only forms that the machine has of these instructions.
    const std::set<std::string> implied_{"rn",      "global",   "sync",      "cvt.rzi", "mul.lo",   "mul.wide", "cvta.to",
                                         "bra.uni", "bar.warp", "shfl.bfly", "shf.l",   "shf.wrap", "atom.min", "redux.max"};

    Kernel &kernel_;
    std::string line_;
    std::map<std::string, std::uint32_t> registers_{{"%tid.x", Kernel::kThreadRegister}, {"%ctaid.x", Kernel::kBlockRegister}};
    std::map<std::string, std::size_t> labels_;
    std::map<std::size_t, std::string> branches_;
};

}  // namespace

Kernel read_kernel(std::string_view module, const std::string &name) {
    const std::size_t begin = module.find(".entry " + name + "(");
    if (begin == std::string_view::npos) stop("no PTX of " + name);
    const std::string_view entry = module.substr(begin);
    Kernel kernel{name, std::stoul(std::string(entry.substr(entry.find('[') + 1, 10))), {}, {}};
    Reader(kernel).read(body_of(entry));
    return kernel;
}

}  // namespace emulator
