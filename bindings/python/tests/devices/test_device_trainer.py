"""The outer step streams parameters that are on the simulated device."""

import ctypes

import numpy as np
import pccl
import pytest
from device_training import COUNTS, HostArray, settings_of, train
from test_device import SIMULATED, DeviceArray

SIMULATED.pccl_sim_figure.restype = ctypes.c_uint64
PINNED, TO_DEVICE, TO_HOST, COPIES_TO_DEVICE, COPIES_TO_HOST = 1, 3, 4, 5, 6
PINNING, WORK = 1, 2
CASES = {
    "plain": {},
    "8 bits": {"bits": True},
    "feedback": {"bits": True, "feedback": True},
    "auto": {"bits": True, "feedback": True, "auto": True, "decay": 0.9},
    "weighted": {"weighted": True, "auto": True},
    "two hops": {"bits": True, "feedback": True, "algorithm": "one_hop", "weighted": True},
}


@pytest.mark.parametrize(("case", "dtype"), [*((name, np.float32) for name in CASES), ("auto", np.float16)])
def test_each_parameter_crosses_the_bus_once_each_way_and_has_the_bits_of_the_host(master, case, dtype):
    figures = []

    def count(peer, step, model):
        if peer == 0:
            figures.append(np.array([SIMULATED.pccl_sim_figure(which) for which in range(7)], np.int64))

    expected = train(master, [HostArray] * 3, settings_of(**CASES[case]), dtype=dtype)
    got = train(master, [HostArray, DeviceArray, HostArray], settings_of(**CASES[case]), dtype=dtype, before=count)
    assert np.abs(expected[0]).max() > 0 and all(np.array_equal(model, expected[0]) for model in got)
    for one_round in np.diff(figures, axis=0):
        assert one_round[TO_HOST] == one_round[TO_DEVICE] == sum(COUNTS) * np.dtype(dtype).itemsize
        assert one_round[COPIES_TO_HOST] == one_round[COPIES_TO_DEVICE] == 9 + 3  # pieces, and tensors that begin in one
        assert one_round[PINNED] <= 8 << 20


def test_an_average_without_pinned_memory_has_the_bits_of_the_host(master):
    def refuse(peer, step, model):
        if (peer, step) == (1, 0):
            SIMULATED.pccl_sim_fail_next(PINNING, 0)

    settings = settings_of(bits=True, feedback=True)
    expected = train(master, [HostArray] * 2, settings)[0]
    assert all(np.array_equal(model, expected) for model in train(master, [HostArray, DeviceArray], settings, before=refuse))


@pytest.mark.parametrize("value", [np.nan, np.inf, 1e6, 2e4])
def test_a_contribution_that_is_left_out_or_clipped_keeps_the_residual(master, value):
    def spoil(peer, step, model):
        if peer == step == 1:
            values = model[1].read()
            values[300_000] = value
            model[1].write(values)

    settings = settings_of(bits=True, feedback=True, auto=True)
    expected = train(master, [HostArray] * 3, settings, before=spoil)[0]
    got = train(master, [HostArray, DeviceArray, HostArray], settings, before=spoil)
    assert all(np.array_equal(model, got[0]) for model in got)
    assert np.abs(got[0]).max() < (400 if value == 2e4 else 20), "a clipped one keeps the usual norm, of about 1050"
    # The residual differs in its last bits, so a few elements are rounded the other way. Without it, most would be.
    assert np.mean(np.abs(got[0] - expected) > 1e-4) < 0.01


@pytest.mark.parametrize("peers", [2, 3])
def test_an_average_that_loses_a_member_is_repeated_with_the_bits_of_the_host(master, peers):
    def leave(peer, step, model):
        return "leave" if (peer, step) == (peers - 1, 1) else None

    settings = settings_of(bits=True, feedback=True, auto=True)
    kinds = (HostArray, DeviceArray)
    expected, got = (train(master, [kind] * peers, settings | {"min_peers": 1}, rounds=2, before=leave)[0] for kind in kinds)
    assert np.array_equal(got, expected) and not np.array_equal(got[0], got[1])


def test_a_member_that_rounds_nothing_does_not_send_its_round_twice(master):
    """Inside a site, contributions travel as they are. The element that is not a number makes all repeat the average."""

    def spoil(peer, step, model):
        if peer == step == 0:
            model[0].write(np.full(COUNTS[0], np.nan, np.float32))

    settings = settings_of(bits=True, feedback=True, algorithm="hierarchical")
    expected = train(master, [HostArray] * 4, settings, before=spoil, sites="aabb")[0]
    got = train(master, [HostArray, *[DeviceArray] * 3], settings, before=spoil, sites="aabb")[0]
    assert np.abs(got - expected).max() < 0.1


@pytest.mark.parametrize("copies", [0, 5])
def test_a_device_that_fails_within_the_average_adds_nothing_to_it(master, copies):
    def fail(peer, step, model):
        if peer == step == 1:
            SIMULATED.pccl_sim_fail_next(WORK, copies)

    def spoil(peer, step, model):
        if peer == step == 1:
            model[0].write(np.full(COUNTS[0], np.nan, np.float32))

    settings = settings_of(bits=True)
    expected = train(master, [HostArray] * 2, settings, rounds=2, before=spoil)[0]
    survivor, failed = train(master, [HostArray, DeviceArray], settings, rounds=2, before=fail)
    assert isinstance(failed, pccl.PCCLError) and "simulated device" in str(failed)
    assert np.array_equal(survivor, expected)
