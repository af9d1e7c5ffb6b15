// Libraries that are loaded at run time: those for devices, and libsodium. Any thread.
#pragma once

#include <string>

namespace pccl::sys {

/// A function of NVIDIA's driver. Null until the program has loaded that driver; the call is quick then, too.
void *cuda_function(const char *name);

/// The library stays loaded. Null: `why` has the reason.
void *load_library(const std::string &name, std::string &why);
void *function_of(void *library, const char *name);
/// The file that has this function; "" if it is not known. Not on Windows.
std::string file_of_code(const void *function);
/// The absolute folder of the file that has this code, with its last slash, as it was when that file was loaded. On Linux it is
/// "" if the file is the program: others may write to a program's folder, so a program must find libraries through its run path.
std::string folder_of_this_code();

}  // namespace pccl::sys
