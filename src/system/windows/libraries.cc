// The calls of libraries.h that load libraries, on Windows.
#include "system/libraries.h"

#include <filesystem>

#include "system/native.h"

namespace pccl::sys {

void *load_library(const std::string &name, std::string &why) {
    const std::filesystem::path path(std::u8string(name.begin(), name.end()));
    // The library's own dependencies are in its folder. The current folder and PATH are not searched.
    const HMODULE library =
        ::LoadLibraryExW(path.c_str(), nullptr, LOAD_LIBRARY_SEARCH_DLL_LOAD_DIR | LOAD_LIBRARY_SEARCH_DEFAULT_DIRS);
    const DWORD error = ::GetLastError();
    why = library != nullptr ? "" : name + ": error " + std::to_string(error) + " of Windows";
    return library;
}

void *function_of(void *library, const char *name) {
    return reinterpret_cast<void *>(::GetProcAddress(static_cast<HMODULE>(library), name));
}

std::string folder_of_this_code() {
    constexpr DWORD kLongestPath = 32768;
    HMODULE module = nullptr;
    const DWORD by_address = GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS | GET_MODULE_HANDLE_EX_FLAG_UNCHANGED_REFCOUNT;
    if (::GetModuleHandleExW(by_address, reinterpret_cast<LPCWSTR>(&folder_of_this_code), &module) == 0) return "";
    std::wstring file(kLongestPath, L'\0');
    file.resize(::GetModuleFileNameW(module, file.data(), kLongestPath));
    const std::u8string folder = std::filesystem::path(file).remove_filename().u8string();
    return {folder.begin(), folder.end()};
}

}  // namespace pccl::sys
