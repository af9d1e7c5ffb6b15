// A folder for the program's PYTHONPATH. Its modules keep launchers alive during a departure. With --share, they give each
// Trainer the callback, and the program leaves notes there.
#pragma once

#include <algorithm>
#include <array>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <string>
#include <vector>

#include <nlohmann/json.hpp>

#include "base/read_file.h"
#include "run/python_modules.h"

namespace pccl::tools {

/// Whether the command, or a shell script that it names, starts torchrun, Accelerate or DeepSpeed. A script that gives PYTHONPATH
/// a default does not count, because the folder would replace that.
///
/// This is a guess, and docs/reference/operation.md describes it. The fact cannot be observed in time: PYTHONPATH must be set
/// before the script starts its launcher. Setting it for every command would change the meaning of `${PYTHONPATH:-src}`.
inline bool starts_launcher(const std::vector<std::string> &command) {
    constexpr std::uintmax_t kLongestScript = 1U << 20U;
    std::string text;
    for (const std::string &word : command) {
        text += word + " ";
        std::error_code absent;
        if (word.ends_with(".py") || std::filesystem::file_size(word, absent) > kLongestScript) continue;
        if (const std::string content = read_file(word); word.ends_with(".sh") || content.starts_with("#!"))
            text += content + " ";
    }
    const auto has = [&](const char *part) { return text.find(part) != std::string::npos; };
    for (std::size_t at = text.find("${PYTHONPATH:-"); at != std::string::npos; at = text.find("${PYTHONPATH:-", at + 1)) {
        if (text[at + std::strlen("${PYTHONPATH:-")] != '}') return false;
    }
    return std::ranges::any_of(std::array{"torchrun", "torch.distributed.run", "torch.distributed.launch", "accelerate launch",
                                          "accelerate.commands", "deepspeed ", "trl ", "axolotl ", "llamafactory-cli "},
                               has);
}

class PythonFolder {
public:
    explicit PythonFolder(std::string folder) : folder_(std::move(folder)) {
        std::filesystem::create_directories(folder_);
        // Without room on the disk, a program still runs. An empty module has no effect.
        if (try_writing("_pccl_launchers.py", kLaunchersModule)) try_writing("sitecustomize.py", kInstall);
    }

    void put_on_path() const {
        const char *const path = std::getenv("PYTHONPATH");
        ::setenv("PYTHONPATH", (path && *path ? folder_ + ":" + path : folder_).c_str(), 1);
    }

    /// All processes get the same `command`, whereas a launcher gives each its own arguments.
    void share(const std::vector<std::string> &settings, const std::vector<std::string> &command) const {
        std::filesystem::create_directories(folder_ + "/pccl_share-1.dist-info");
        write("_pccl_share.py", kShareModule);
        write("sitecustomize.py", std::string("import _pccl_share\n_pccl_share.install()\n") + kInstall);
        write("pccl_share-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: pccl-share\nVersion: 1\n");
        const std::string entry = ".callbacks_factory]\npccl = _pccl_share:lightning_callbacks\n";
        write("pccl_share-1.dist-info/entry_points.txt", "[lightning.pytorch" + entry + "[pytorch_lightning" + entry);
        write("settings", nlohmann::json(settings).dump());
        write("command", nlohmann::json(command).dump(-1, ' ', true, nlohmann::json::error_handler_t::replace));
        ::setenv("PCCL_SHARE", folder_.c_str(), 1);
    }

    /// The notes are listed in pccl/torch/_base/_launcher.py. "": the program has not left this one.
    std::string note(const std::string &name) const { return read_file(folder_ + "/" + name); }
    void forget(const std::string &name) const { std::filesystem::remove(folder_ + "/" + name); }

private:
    static constexpr const char *kInstall = "import _pccl_launchers\n_pccl_launchers.install()\n";

    bool try_writing(const std::string &name, const std::string &text) const {
        return static_cast<bool>(std::ofstream(folder_ + "/" + name) << text << std::flush);
    }
    void write(const std::string &name, const std::string &text) const {
        if (!try_writing(name, text))
            throw std::runtime_error("cannot write in " + folder_ + ". Set TMPDIR to a folder with room");
    }

    std::string folder_;
};

}  // namespace pccl::tools
