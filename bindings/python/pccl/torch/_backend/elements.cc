// See elements.h.
#include "elements.h"

namespace pccl_torch {

std::optional<pcclDataType_t> arithmetic_type(at::ScalarType type) {
    switch (type) {
    case at::kByte: return pcclUint8;
    case at::kChar: return pcclInt8;
    case at::kShort: return pcclInt16;
    case at::kUInt16: return pcclUint16;
    case at::kInt: return pcclInt32;
    case at::kUInt32: return pcclUint32;
    case at::kLong: return pcclInt64;
    case at::kUInt64: return pcclUint64;
    case at::kHalf: return pcclFloat16;
    case at::kBFloat16: return pcclBFloat16;
    case at::kFloat: return pcclFloat;
    case at::kDouble: return pcclDouble;
    default: return std::nullopt;
    }
}

Span::Span(const at::Tensor &tensor) {
    if (tensor.layout() != at::kStrided) {  // a sparse result gets new memory, so the tensor itself is the buffer
        begin = reinterpret_cast<std::uintptr_t>(tensor.unsafeGetTensorImpl());
        end = begin + 1;
    } else if (tensor.numel() > 0) {
        std::int64_t last = 0;
        for (std::int64_t dimension = 0; dimension < tensor.dim(); ++dimension)
            last += (tensor.size(dimension) - 1) * tensor.stride(dimension);
        begin = reinterpret_cast<std::uintptr_t>(tensor.const_data_ptr());
        end = begin + static_cast<std::uintptr_t>((last + 1) * tensor.element_size());
    }
}

Elements movable(const at::Tensor &tensor) {
    if (const auto type = arithmetic_type(tensor.scalar_type())) return {*type, 1};
    return {pcclUint8, static_cast<std::size_t>(tensor.element_size())};
}

namespace {

pcclRedOp_t arithmetic(c10d::ReduceOp::RedOpType op) {
    switch (op) {
    case c10d::ReduceOp::SUM:
    case c10d::ReduceOp::PREMUL_SUM: return pcclSum;
    case c10d::ReduceOp::AVG: return pcclAvg;
    case c10d::ReduceOp::PRODUCT: return pcclProd;
    case c10d::ReduceOp::MIN: return pcclMin;
    case c10d::ReduceOp::MAX: return pcclMax;
    case c10d::ReduceOp::BAND: return pcclBitAnd;
    case c10d::ReduceOp::BOR: return pcclBitOr;
    case c10d::ReduceOp::BXOR: return pcclBitXor;
    default: TORCH_CHECK(false, "pccl: unknown ReduceOp. Use SUM, AVG, PRODUCT, MIN, MAX, BAND, BOR or BXOR");
    }
}

}  // namespace

Combination combination(const at::Tensor &tensor, const c10d::ReduceOp &op) {
    const at::ScalarType type = tensor.scalar_type();
    const pcclRedOp_t how = arithmetic(op);
    if (type == at::kBool) {
        TORCH_CHECK(how != pcclAvg && !factor_of(op), "pccl: booleans have no average. Convert the tensor to a number type");
        return {{pcclBool, 1}, how};
    }
    if (tensor.is_complex()) {
        TORCH_CHECK(how == pcclSum || how == pcclAvg, "pccl: complex numbers support only SUM and AVG");
        const auto part = arithmetic_type(c10::toRealValueType(type));
        TORCH_CHECK(part, "pccl: cannot combine ", type, ". Convert the tensor to complex64");
        return {{*part, 2}, how};
    }
    const auto found = arithmetic_type(type);
    TORCH_CHECK(found, "pccl: cannot combine ", type, ". Convert the tensor to float32 or another number type");
    TORCH_CHECK(how < pcclBitAnd || !tensor.is_floating_point(), "pccl: BAND, BOR and BXOR combine integers, not ", type);
    return {{*found, 1}, how};
}

std::optional<at::Scalar> factor_of(const c10d::ReduceOp &op) {
    if (op.op_ != c10d::ReduceOp::PREMUL_SUM || !op.supplement_) return std::nullopt;
    // PyTorch 2.11 has the type only under this name.
    const auto *supplement = dynamic_cast<const c10d::NCCLPreMulSumSupplement *>(op.supplement_.get());
    if (!supplement) return std::nullopt;
    return supplement->tensor_factor.defined() ? supplement->tensor_factor.item() : at::Scalar(supplement->double_factor);
}

void *stream_of(const at::Tensor &tensor) {
    if (tensor.is_cpu() || !is_accessible(tensor)) return nullptr;
    const c10::impl::VirtualGuardImpl guard(tensor.device().type());
    void *const stream = guard.getStream(tensor.device()).native_handle();
    return stream ? stream : reinterpret_cast<void *>(1);  // the legacy default stream
}

}  // namespace pccl_torch
