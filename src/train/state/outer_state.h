// The outer state of a trainer: flat buffers in one block of memory, counters, a digest, and
// checkpoint files.
//
// The buffers can be on a device. digest(), save_state() and load_state() need them in host memory.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <vector>

#include <pccl/train.h>

#include "base/lineage.h"
#include "base/result.h"
#include "train/state/counters.h"
#include "train/state/layout.h"
#include "train/state/memory.h"
#include "train/state/own_state.h"
#include "train/state/readers.h"

namespace pccl::train {

/// Which buffers a method needs. Each is `layout.size` floats, unless stated.
struct Buffers {
    bool momentum = false;
    bool average = false;       ///< pseudo-gradient and average
    bool in_place = false;      ///< with `average`: both have one buffer
    bool one_fragment = false;  ///< with `average`: they have room for one fragment, because no two are in flight together
    bool overlay = false;       ///< start points
    bool overlay_momentum = false;
    bool residual = false;       ///< parts of pseudo-gradients that were not sent
    bool next_residual = false;  ///< with `residual`, except in the copy for a checkpoint
    bool base = false;
    bool exchange = false;  ///< an outgoing model, an incoming model, and a sum of models
};

constexpr std::size_t kHeaderFloats = 16;  ///< size of the header that precedes a model in a message

constexpr float kSmallMagnitude = 0x1p96F;
constexpr std::size_t kSurveyChunk = (std::size_t{1} << 20U) / sizeof(float);  ///< elements that share a checksum
constexpr std::size_t kChunksPerThread = 16;

/// Facts about a large state that would take a pass over its memory. The outer step keeps them up to date.
struct Survey {
    std::vector<std::uint64_t> parameters, momentum;  ///< checksums; empty: the survey is not valid
    bool small = false;                               ///< all magnitudes are below kSmallMagnitude
};

class OuterState {
public:
    static std::size_t bytes(const Layout &layout, const Buffers &which);
    /// The floats of `pseudo_gradient`, and of `average`.
    static std::size_t average_floats(const Layout &layout, const Buffers &which);
    /// Takes its buffers from the memory that the configuration selects, or from a device, where they are not zeroed.
    Status open(const pcclTrainerConfig_t &config, std::string state_file, const Layout &layout, const Buffers &which,
                device::Place device = {});

    /// A hash of the parameters, the momentum and the counters: digest_of() their checksums.
    std::uint64_t digest() const { return digest(counters); }
    std::uint64_t digest(const Counters &with) const;

    /// Makes the survey valid, if one is kept.
    void take_survey() const;
    /// Must precede each change of the parameters or the momentum, except an outer step. It drops the survey.
    void begin_change() const {
        readers.await();
        survey = {};
    }
    /// Updates the checksums of one chunk in the survey.
    void hash_chunk(std::size_t chunk) const;
    /// The position of a fragment in `pseudo_gradient` and in `average`.
    std::size_t place_of(const Fragment &fragment) const { return one_fragment ? 0 : fragment.first; }
    /// The content of a buffer of `size` floats is no longer needed. It takes no memory until it is written again.
    void release(float *buffer) { memory_.release(buffer, size); }
    /// See Memory::touch_in_background().
    void touch_in_background(std::vector<std::span<float>> buffers) { memory_.touch_in_background(std::move(buffers)); }
    bool is_lost() const { return memory_.is_lost(); }

    float *parameters = nullptr;
    float *momentum = nullptr;          ///< or NULL
    float *pseudo_gradient = nullptr;   ///< this peer's
    float *average = nullptr;           ///< the average over all peers
    float *start = nullptr;             ///< the pseudo-gradient is measured from here, if not from `parameters`
    float *overlay_momentum = nullptr;  ///< or NULL
    float *residual = nullptr;          ///< this peer's: what it has not sent yet; not shared
    float *next_residual = nullptr;     ///< written by an average in flight; replaces `residual` when the average is applied
    float *base = nullptr;      ///< the program's parameters without its unsent steps, if outer steps can be made without it
    float *outgoing = nullptr;  ///< a header of kHeaderFloats and a model
    float *incoming = nullptr;  ///< a header of kHeaderFloats and a model
    double *sum = nullptr;
    bool weighted = false;  ///< `residual` belongs to contributions that were multiplied by their weights
    Counters counters;
    std::size_t size = 0;
    std::size_t average_size = 0;  ///< floats of `pseudo_gradient`, and of `average`
    bool one_fragment = false;
    bool keeps_survey = false;  ///< only in host memory
    mutable Survey survey;

private:
    Memory memory_;

public:
    /// It comes after the memory, because its destructor waits.
    mutable Readers readers;
};

/// The digest of a state. The checksums are the XXH3-64 of each MiB of the buffer; a device computes them in parallel.
std::uint64_t digest_of(const Counters &counters, std::span<const std::uint64_t> parameters,
                        std::span<const std::uint64_t> momentum);

/// Writes parameters, momentum, counters and the residual. Tensors are stored by name, so the file does not depend on the layout.
/// After a failure the previous file is unchanged. With `own` the file is an exact checkpoint.
Status save_state(const std::string &path, const OuterState &state, const Layout &layout,
                  const std::vector<Parameter> &parameters, std::uint64_t revision, const OwnState *own = nullptr,
                  const RunRecord &record = {});

/// A checkpoint that was loaded. The file stays open, so that it can be renamed, replaced or removed.
struct LoadedFile {
    std::uint32_t lineage = 0;
    bool is_named = false;  ///< the file states its lineage; otherwise that is made from its checksum
    std::function<bool()> is_unchanged;
    /// Reads the buffers of the state again.
    std::function<Status(OuterState &)> read_again;
    std::string path;
    std::uint64_t checksum = 0;
    /// Gives the content that was loaded this further name.
    std::function<Status(const std::string &)> keep_as;
    RunState run_state = RunState::unknown;
    std::uint64_t run_length = 0;
};

/// The names of the tensors in a file of save_state, as far as they can be read. It does not check the file.
std::vector<std::string> names_in_checkpoint(const std::string &path);

/// Reads a file of save_state. Changes nothing if it fails. `own` gets the rest of an exact checkpoint, if `accept` returns true
/// for its parts. `layout` and `parameters` must outlive `loaded`.
Status load_state(const std::string &path, OuterState &state, const Layout &layout, const std::vector<Parameter> &parameters,
                  std::uint64_t &revision, OwnState *own = nullptr, const std::function<bool(OwnState &)> &accept = {},
                  LoadedFile *loaded = nullptr);

}  // namespace pccl::train
