"""Sums the arrays of one library between two peers in one process: arrays.py torch|cupy|numba|jax|numpy.

The first peer has the library's array, and the second has a NumPy array. The status is 77 if the library is not installed.
"""

import importlib.util
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import pccl

COUNT = 3_000_001
SKIPPED_STATUS = 77

type Add = Callable[[object, object], object]
"""Sums its first argument over the peers, into its second argument."""


def with_numpy(add: Add, values: np.ndarray) -> np.ndarray:
    add(values, values)
    return values


def with_torch(add: Add, values: np.ndarray) -> np.ndarray:
    """The input is written behind many matrix products, so a call that does not wait for the stream reads zeros."""
    import torch

    source = torch.from_numpy(values).cuda()
    late = torch.zeros_like(source)
    matrix = torch.randn(8192, 8192, device="cuda")
    for _ in range(20):
        matrix = torch.tanh(matrix @ matrix)
    late.copy_(source)
    add(late, late)
    return late.cpu().numpy()


def with_cupy(add: Add, values: np.ndarray) -> np.ndarray:
    import cupy

    array = cupy.asarray(values)
    add(array, array)
    return cupy.asnumpy(array)


def with_numba(add: Add, values: np.ndarray) -> np.ndarray:
    from numba import cuda

    array = cuda.to_device(values)
    add(array, array)
    return array.copy_to_host()


def with_jax(add: Add, values: np.ndarray) -> np.ndarray:
    """JAX's arrays are read-only, so a tensor of PyTorch receives the sum."""
    import jax
    import torch

    result = torch.empty(COUNT, device="cuda")
    add(jax.numpy.asarray(values), result)
    return result.cpu().numpy()


LIBRARIES = {"numpy": with_numpy, "torch": with_torch, "cupy": with_cupy, "numba": with_numba, "jax": with_jax}


def run_peer(master: str, library: str, values: np.ndarray) -> np.ndarray:
    with pccl.Communicator(master) as communicator:
        communicator.connect()
        while communicator.get_attribute(pccl.Attribute.GLOBAL_WORLD_SIZE) < 2:
            communicator.update_topology()

        def add(send: object, receive: object) -> None:
            info = communicator.all_reduce(send, receive, op=pccl.ReduceOp.SUM)
            assert (info.device_copy_bytes > 0) == (library != "numpy"), f"{library}: {info}"

        return LIBRARIES[library](add, values)


def main() -> int:
    library = sys.argv[1]
    if not importlib.util.find_spec(library):
        print(f"{library} is not installed")
        return SKIPPED_STATUS
    first, second = np.random.default_rng(0).standard_normal((2, COUNT), np.float32)
    expected = first + second
    with pccl.MasterNode("127.0.0.1:0") as master, ThreadPoolExecutor(1) as pool:
        master.run()
        at_second = pool.submit(run_peer, master.join_string, "numpy", second)
        np.testing.assert_array_equal(run_peer(master.join_string, library, first), expected)
        np.testing.assert_array_equal(at_second.result(), expected)
    return 0


if __name__ == "__main__":
    sys.exit(main())
