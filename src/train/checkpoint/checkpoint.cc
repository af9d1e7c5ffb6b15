// Checkpoints: files that hold the outer state.
//
// Little-endian. Fields in order: "PCCLTRN" and a zero byte; u32 version (1); u32 flags (bit 0: the file has momentum; bit 1: it
// has the residual of its peer; bit 2: that residual is weighted; bits 4 to 31: the lineage, or 0); u64 revision; the counters;
// u64 number of tensors. For each tensor: u64 length of the name, the name, u64 elements, the parameters as float32 and, if
// flagged, the momentum and the residual as float32. The last field is the XXH3-64 of all preceding bytes.
// The lower half of the third counter has the run's record: its RunState in bits 0 and 1, and its length above them, or 0.
//
// An exact checkpoint has version 2 and bit 3 of the flags. Each tensor ends with the program's own parameters as float32. The
// parts of train/state/own_state.h follow the tensors: u64 number of parts and, for each, u64 length of the name, the name, u64
// bytes, the content.
#include <algorithm>
#include <array>
#include <bit>
#include <cerrno>
#include <cstdio>
#include <cstring>
#include <memory>
#include <string_view>
#include <unordered_map>
#include <unordered_set>

#include <xxhash.h>

#include "base/arguments.h"
#include "base/fd.h"
#include "base/lineage.h"
#include "system/files.h"
#include "train/state/outer_state.h"

namespace pccl::train {
namespace {

static_assert(std::endian::native == std::endian::little, "the file format is little-endian");

constexpr char kMagic[8] = "PCCLTRN";
constexpr std::uint32_t kVersion = 1, kExactVersion = 2;
constexpr std::uint64_t kMostParts = 64, kLongestPartName = 64;
constexpr std::uint32_t kHasMomentum = 1, kHasResidual = 2, kWeighted = 4, kExact = 8;
constexpr unsigned kLineageShift = 32 - Lineage::kBits;  ///< earlier releases ignore these bits, and write zeros
constexpr std::uint64_t kRecordWord = 2, kLengthShift = 2, kLongestRun = UINT32_MAX >> kLengthShift;
constexpr int kMostSaving = 4096;  ///< processes that save to one path at the same time

struct CloseFile {
    void operator()(std::FILE *file) const { std::fclose(file); }
};
using File = std::unique_ptr<std::FILE, CloseFile>;

struct FreeHash {
    void operator()(XXH3_state_t *state) const { XXH3_freeState(state); }
};

/// Writes to a file and hashes the bytes.
class Hash {
public:
    Hash() : state_(XXH3_createState()) { XXH3_64bits_reset(state_.get()); }
    void add(const void *data, std::size_t bytes) { XXH3_64bits_update(state_.get(), data, bytes); }
    std::uint64_t value() const { return XXH3_64bits_digest(state_.get()); }

private:
    std::unique_ptr<XXH3_state_t, FreeHash> state_;
};

class Writer {
public:
    explicit Writer(std::FILE *file) : file_(file) {}
    void bytes(const void *data, std::size_t n) {
        hash_.add(data, n);
        good_ = good_ && std::fwrite(data, 1, n, file_) == n;
    }
    template <class T> void value(const T &v) { bytes(&v, sizeof v); }
    void finish() { value(hash_.value()); }
    bool good() const { return good_; }

private:
    std::FILE *file_;
    Hash hash_;
    bool good_ = true;
};

class Reader {
public:
    explicit Reader(std::FILE *file) : file_(file) {}
    bool bytes(void *data, std::size_t n) {
        if (std::fread(data, 1, n, file_) != n) return false;
        hash_.add(data, n);
        return true;
    }
    template <class T> bool value(T &v) { return bytes(&v, sizeof v); }
    bool skip(std::uint64_t n) {
        std::array<char, 65536> scratch;
        for (; n != 0;) {
            const auto now = std::min<std::uint64_t>(n, scratch.size());
            if (!bytes(scratch.data(), now)) return false;
            n -= now;
        }
        return true;
    }
    std::size_t position() const { return static_cast<std::size_t>(sys::position_in(file_)); }
    /// True if the file has this many bytes after the present position.
    bool has_left(std::uint64_t n) const {
        const auto file = sys::status_of(sys::file_of(file_));
        const std::size_t at = position();
        return file && file->bytes >= at && n <= file->bytes - at;
    }
    /// True if the file ends with the hash of the bytes that were read.
    bool finished(std::uint64_t &expected) {
        expected = hash_.value();
        std::uint64_t found = 0;
        char extra = 0;
        return value(found) && found == expected && std::fread(&extra, 1, 1, file_) == 0 && std::feof(file_) != 0;
    }

private:
    std::FILE *file_;
    Hash hash_;
};

/// A parameter's name without the parts that PyTorch's wrappers put into it: DistributedDataParallel, torch.compile, FSDP,
/// activation checkpoints. A file therefore matches a model whether or not the model is wrapped.
std::string unwrapped(const std::string &name) {
    constexpr std::array<std::string_view, 4> kWrappers = {"module", "_orig_mod", "_fsdp_wrapped_module",
                                                           "_checkpoint_wrapped_module"};
    std::string out;
    for (std::size_t begin = 0;;) {
        const std::size_t end = name.find('.', begin);
        if (end == std::string::npos) return out + name.substr(begin);
        const auto step = std::string_view(name).substr(begin, end - begin);
        if (std::ranges::find(kWrappers, step) == kWrappers.end()) out += name.substr(begin, end + 1 - begin);
        begin = end + 1;
    }
}

/// Finds each parameter once, by its name, or by its unwrapped name if that is unique.
class ByName {
public:
    explicit ByName(const std::vector<Parameter> &parameters) {
        for (std::size_t i = 0; i < parameters.size(); ++i) {
            exact_[parameters[i].name] = i;
            const auto [at, is_new] = unwrapped_.try_emplace(unwrapped(parameters[i].name), i);
            if (!is_new) at->second = kAmbiguous;
        }
    }
    /// False if the parameter does not exist or was found before.
    bool take(const std::string &name, std::size_t &index) {
        if (const auto exact = exact_.find(name); exact != exact_.end()) {
            index = exact->second;
        } else if (const auto close = unwrapped_.find(unwrapped(name));
                   close != unwrapped_.end() && close->second != kAmbiguous) {
            index = close->second;
        } else {
            return false;
        }
        return taken_.insert(index).second;
    }

private:
    static constexpr std::size_t kAmbiguous = SIZE_MAX;
    std::unordered_map<std::string, std::size_t> exact_, unwrapped_;
    std::unordered_set<std::size_t> taken_;
};

using SegmentsOf = std::vector<std::vector<const Segment *>>;

/// The segments of each parameter, in order of its elements.
SegmentsOf segments_of(const Layout &layout, std::size_t parameters) {
    SegmentsOf out(parameters);
    for (const Fragment &fragment : layout.fragments)
        for (const Segment &segment : fragment.segments)
            out[segment.parameter].push_back(&segment);
    for (auto &segments : out)
        std::ranges::sort(segments, {}, [](const Segment *p) { return p->first; });
    return out;
}

struct CheckpointHeader {
    std::uint64_t revision = 0;
    std::uint32_t lineage = 0;
    std::uint64_t checksum = 0;
    PackedCounters counters{};
    bool has_momentum = false, has_residual = false, weighted = false, exact = false;
};

/// A checkpoint that has been checked, for reading parts of it later. A large one stays open, and must not be overwritten.
class KeptFile {
public:
    KeptFile(std::string path, File file) : path_(std::move(path)), file_(std::move(file)) {
        opened_ = sys::status_of(sys::file_of(file_.get())).value_or(sys::FileStatus{});
    }
    std::FILE *rewound() const {
        std::rewind(file_.get());
        return file_.get();
    }
    /// Afterwards a small file can change.
    Status keep_if_small() {
        if (opened_.bytes > 4 * OwnState::kPieceBytes) return {};
        std::vector<std::byte> content(opened_.bytes);
        PCCL_TRY(read(0, content.data(), content.size()));
        content_ = std::move(content);
        file_.reset();
        return {};
    }
    /// True if rewound() has the content that was checked.
    bool is_unchanged() const {
        const auto now = file_ ? sys::status_of(sys::file_of(file_.get())) : std::nullopt;
        return now && now->bytes == opened_.bytes && now->changed_s == opened_.changed_s && now->changed_ns == opened_.changed_ns;
    }
    Status read(std::size_t offset, void *out, std::size_t bytes) const {
        if (!file_) return device::copy_now(out, content_.data() + offset, bytes);
        if (sys::read_some(sys::file_of(file_.get()), out, bytes, offset) == static_cast<std::ptrdiff_t>(bytes) && is_unchanged())
            return {};
        return invalid("checkpoint " + path_ + " was overwritten or became unreadable after it was loaded. Load it again");
    }
    Status keep_as(const std::string &name) const;

private:
    std::string path_;
    File file_;
    sys::FileStatus opened_;
    std::vector<std::byte> content_;
};

/// Reads the parts of an exact checkpoint into `own`, or skips them if it is NULL. False: the file is damaged.
bool read_parts(Reader &in, const std::shared_ptr<KeptFile> &file, OwnState *own) {
    std::uint64_t count = 0;
    if (!in.value(count) || count > kMostParts) return false;
    for (; count != 0; --count) {
        std::uint64_t length = 0, bytes = 0;
        if (!in.value(length) || length == 0 || length > kLongestPartName) return false;
        std::string name(length, '\0');
        if (!in.bytes(name.data(), length) || !in.value(bytes) || !in.has_left(bytes)) return false;
        const auto read = [file, begin = in.position()](std::size_t at, void *out, std::size_t n) {
            return file->read(begin + at, out, n);
        };
        if (own) own->parts[name] = {bytes, read};
        if (!in.skip(bytes)) return false;
    }
    return true;
}

Status write_parts(Writer &out, const OwnState &own) {
    out.value(std::uint64_t{own.parts.size()});
    std::vector<std::byte> piece(OwnState::kPieceBytes);
    for (const auto &[name, part] : own.parts) {
        out.value(std::uint64_t{name.size()});
        out.bytes(name.data(), name.size());
        out.value(std::uint64_t{part.bytes});
        for (std::size_t at = 0; at < part.bytes; at += piece.size()) {
            const std::size_t n = std::min(piece.size(), part.bytes - at);
            PCCL_TRY(part.read(at, piece.data(), n));
            out.bytes(piece.data(), n);
        }
    }
    return {};
}

/// Reads a file completely. With `state`, stores its values there; otherwise only checks that it can be loaded.
/// `own` gets the rest of an exact checkpoint in a check.
Status read_through(const std::string &path, const std::shared_ptr<KeptFile> &file, OuterState *state, const SegmentsOf &segments,
                    const std::vector<Parameter> &parameters, CheckpointHeader &header, OwnState &own) {
    const auto refuse = [&](const std::string &what) { return invalid("checkpoint " + path + ": " + what); };
    Reader in(file->rewound());
    const auto damaged = [&] {
        return refuse("the file is damaged: it ends too early or its checksum is wrong. Load an older checkpoint");
    };
    char magic[8];
    std::uint32_t version = 0, flags = 0;
    std::uint64_t count = 0;
    if (!in.value(magic) || std::memcmp(magic, kMagic, sizeof magic) != 0)
        return refuse("the file is not a checkpoint of a trainer");
    if (!in.value(version) || !in.value(flags)) return damaged();
    header.exact = (flags & kExact) != 0;
    if (version != (header.exact ? kExactVersion : kVersion))
        return refuse("the file has version " + std::to_string(version) +
                      ", and this library reads version 1, and exact checkpoints of version 2. Use a newer library");
    if (!in.value(header.revision) || !in.value(header.counters) || !in.value(count)) return damaged();
    header.has_momentum = (flags & kHasMomentum) != 0;
    header.has_residual = (flags & kHasResidual) != 0;
    header.weighted = (flags & kWeighted) != 0;
    header.lineage = flags >> kLineageShift;
    std::vector<float *> buffers{state ? state->parameters : nullptr};
    if (header.has_momentum) buffers.push_back(state ? state->momentum : nullptr);
    if (header.has_residual) buffers.push_back(state ? state->residual : nullptr);
    if (count != parameters.size()) {
        return refuse("the file has " + std::to_string(count) + " tensors, the trainer has " + std::to_string(parameters.size()));
    }
    ByName by_name(parameters);
    std::vector<std::size_t> own_begins(parameters.size());
    for (std::uint64_t t = 0; t < count; ++t) {
        std::uint64_t length = 0, elements = 0;
        if (!in.value(length)) return damaged();
        if (length == 0 || length > 1024) return damaged();
        std::string name(length, '\0');
        if (!in.bytes(name.data(), length) || !in.value(elements)) return damaged();
        std::size_t i = 0;
        if (!by_name.take(name, i))
            return refuse("tensor '" + name + "' of the file is not in the trainer, or is in the file twice");
        if (elements != parameters[i].count) {
            return refuse("tensor '" + name + "' has " + std::to_string(elements) + " elements in the file and " +
                          std::to_string(parameters[i].count) + " in the trainer");
        }
        for (float *to : buffers) {
            for (const Segment *segment : segments[i]) {
                const std::size_t n = segment->count * sizeof(float);
                if (!(to ? in.bytes(to + segment->flat, n) : in.skip(n))) return damaged();
            }
        }
        own_begins[i] = in.position();
        if (header.exact && !in.skip(elements * sizeof(float))) return damaged();
    }
    if (header.exact && !read_parts(in, file, state ? nullptr : &own)) return damaged();
    if (header.exact && !state) {
        own.parameters = [file, own_begins](const Segment &piece, float *out) {
            return file->read(own_begins[piece.parameter] + piece.first * sizeof(float), out, piece.count * sizeof(float));
        };
    }
    if (!in.finished(header.checksum)) return damaged();
    return {};
}

/// The file that replaces a checkpoint once it is complete. Peers on one host, or with one network file system, can save to the
/// same path at the same time: each writes a file of its own. The lock of a process that was killed ends with it, so that the
/// next one uses its file.
struct NewFile {
    File file;
    std::string path;
};

NewFile open_beside(const std::string &checkpoint) {
    NewFile made;
    for (int number = 1; number <= kMostSaving; ++number) {
        made.path = checkpoint + ".new" + (number == 1 ? "" : std::to_string(number));
        FileFd fd = sys::open_file(made.path, sys::Open::write);
        if (!fd) return made;
        if (!sys::lock(fd.get(), sys::Lock::exclusive) && errno == EAGAIN) continue;
        const auto opened = sys::status_of(fd.get()), named = sys::status_of(made.path);
        const bool renamed = !opened || !named || opened->number != named->number || opened->device != named->device;
        if (renamed) continue;  // it has become the checkpoint meanwhile
        if (opened->bytes == 0 || sys::resize(fd.get(), 0)) made.file.reset(sys::stream_of(std::move(fd), "wb"));
        return made;
    }
    errno = EBUSY;
    return made;
}

/// A link if the file is still at its place, and otherwise a copy.
Status KeptFile::keep_as(const std::string &name) const {
    if (sys::status_of(name)) return {};  // the name has the checksum
    if (is_unchanged() && sys::link(sys::file_of(file_.get()), name)) return {};
    const NewFile made = open_beside(name);
    bool good = made.file != nullptr;
    std::vector<std::byte> piece(OwnState::kPieceBytes);
    for (std::size_t at = 0, size = opened_.bytes; good && at < size; at += piece.size()) {
        const std::size_t n = std::min(piece.size(), size - at);
        good = read(at, piece.data(), n) && std::fwrite(piece.data(), 1, n, made.file.get()) == n;
    }
    if (good && std::fflush(made.file.get()) == 0 && sys::sync(sys::file_of(made.file.get())) && sys::replace(made.path, name))
        return {};
    const std::string why = std::strerror(errno);
    if (made.file) sys::remove(made.path);
    return Error{pcclInternalError, name + ": " + why};
}

}  // namespace

Status save_state(const std::string &path, const OuterState &state, const Layout &layout,
                  const std::vector<Parameter> &parameters, std::uint64_t revision, const OwnState *own,
                  const RunRecord &record) {
    const NewFile made = open_beside(path);
    std::FILE *const file = made.file.get();
    const auto failed = [&](const char *what) {
        const std::string why = std::strerror(errno);
        if (file) sys::remove(made.path);
        return Error{pcclInternalError, "checkpoint " + path + " could not be written: " + what + ": " + why,
                     ErrorReason::checkpoint_not_written};
    };
    if (!file) return failed("the temporary file next to it could not be opened");
    Writer out(file);
    out.value(kMagic);
    out.value(own ? kExactVersion : kVersion);
    out.value((state.momentum ? kHasMomentum : 0U) | (state.residual ? kHasResidual : 0U) |
              (state.residual && state.weighted ? kWeighted : 0U) | (own ? kExact : 0U) | record.lineage << kLineageShift);
    out.value(revision);
    Counters counters = state.counters;
    counters.run.held = Held::nothing;  // averages in flight are not saved
    PackedCounters words = pack(counters);
    words[kRecordWord] |=
        static_cast<std::uint64_t>(record.state) | (record.length <= kLongestRun ? record.length << kLengthShift : 0);
    out.value(words);
    out.value(std::uint64_t{parameters.size()});
    const auto segments = segments_of(layout, parameters.size());
    const std::array<const float *, 3> buffers{state.parameters, state.momentum, state.residual};
    const auto write_own = [&](const Segment &piece, const float *values) { out.bytes(values, piece.count * sizeof(float)); };
    Status read;
    for (std::size_t i = 0; i < parameters.size(); ++i) {
        out.value(std::uint64_t{parameters[i].name.size()});
        out.bytes(parameters[i].name.data(), parameters[i].name.size());
        out.value(std::uint64_t{parameters[i].count});
        for (const float *from : buffers) {
            for (const Segment *segment : segments[i])
                if (from) out.bytes(from + segment->flat, segment->count * sizeof(float));
        }
        for (const Segment *segment : segments[i])
            if (own && read) read = own->for_each_piece(*segment, write_own);
    }
    if (own && read) read = write_parts(out, *own);
    if (!read) {
        sys::remove(made.path);
        return read;
    }
    out.finish();
    if (!out.good() || std::fflush(file) != 0 || !sys::sync(sys::file_of(file))) return failed("the write failed");
    // Before it is closed, because the lock ends then.
    if (!sys::replace(made.path, path)) return failed("the temporary file could not be renamed");
    return {};
}

std::vector<std::string> names_in_checkpoint(const std::string &path) {
    std::vector<std::string> names;
    const File file(sys::stream_of(sys::open_file(path, sys::Open::read), "rb"));
    if (!file) return names;
    Reader in(file.get());
    std::uint32_t flags = 0;
    std::uint64_t count = 0;
    if (!in.skip(sizeof kMagic + sizeof kVersion) || !in.value(flags)) return names;
    if (!in.skip(sizeof(std::uint64_t) + sizeof(PackedCounters)) || !in.value(count)) return names;
    const auto buffers = static_cast<std::uint64_t>(std::popcount(flags & (kHasMomentum | kHasResidual | kExact))) + 1;
    for (std::uint64_t length = 0, elements = 0; count != 0 && in.value(length) && length != 0 && length <= 1024; --count) {
        std::string name(length, '\0');
        if (!in.bytes(name.data(), length) || !in.value(elements) || !in.has_left(elements)) break;
        if (!sys::skip_in(file.get(), elements * buffers * sizeof(float))) break;
        names.push_back(std::move(name));
    }
    return names;
}

Status load_state(const std::string &path, OuterState &state, const Layout &layout, const std::vector<Parameter> &parameters,
                  std::uint64_t &revision, OwnState *own, const std::function<bool(OwnState &)> &accept, LoadedFile *loaded) {
    const auto segments = segments_of(layout, parameters.size());
    CheckpointHeader header;
    OwnState read;
    File opened(sys::stream_of(sys::open_file(path, sys::Open::read), "rb"));
    if (!opened) return invalid("checkpoint " + path + ": " + std::strerror(errno));
    const auto file = std::make_shared<KeptFile>(path, std::move(opened));
    PCCL_TRY(read_through(path, file, nullptr, segments, parameters, header, read));
    if (own && accept && !accept(read))
        return invalid("checkpoint " + path + ": the file is damaged: a part has a wrong size. Load an older checkpoint");
    const auto read_into = [=, &parameters](OuterState &to) -> Status {
        CheckpointHeader again;
        OwnState unused;
        PCCL_TRY(read_through(path, file, &to, segments, parameters, again, unused));
        if (again.checksum != header.checksum) return invalid("checkpoint " + path + " was overwritten while it was read");
        if (to.momentum && !header.has_momentum) std::fill_n(to.momentum, to.size, 0.0F);
        if (to.residual && (!header.has_residual || header.weighted != to.weighted)) std::fill_n(to.residual, to.size, 0.0F);
        return {};
    };
    PCCL_TRY(read_into(state));
    if (header.exact && own) PCCL_TRY(file->keep_if_small());
    if (own) *own = std::move(read);
    if (loaded) {
        *loaded = {header.lineage != 0 ? header.lineage : Lineage::id_from(header.checksum),
                   header.lineage != 0,
                   [file] { return file->is_unchanged(); },
                   read_into,
                   path,
                   header.checksum,
                   [file](const std::string &name) { return file->keep_as(name); }};
        loaded->run_state = static_cast<RunState>(header.counters[kRecordWord] & ((1U << kLengthShift) - 1));
        loaded->run_length = header.counters[kRecordWord] >> kLengthShift & kLongestRun;
    }
    state.counters = unpack(header.counters);
    state.counters.run.held = Held::nothing;
    revision = header.revision;
    return {};
}

}  // namespace pccl::train
