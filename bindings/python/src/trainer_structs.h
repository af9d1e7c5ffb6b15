// The structs and enumerations of train/core/trainer_interface.h, for Python.
#pragma once

#include <nanobind/nanobind.h>

#include "train/core/trainer_interface.h"

namespace pccl_python {

/// The fields of a struct by name. Unlike a bound class, the processes of an island can send it to each other.
using Fields = nanobind::typed<nanobind::dict, nanobind::str, nanobind::any>;

Fields fields_of(const pccl::train::RunFacts &facts);

void bind_trainer_structs(nanobind::module_ &module);

}  // namespace pccl_python
