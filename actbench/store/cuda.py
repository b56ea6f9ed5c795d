"""Checks whether torch can use an NVIDIA GPU. The answer goes into a run's record and decides its device."""

import os

ASK_NVML = "PYTORCH_NVML_BASED_CUDA_CHECK"


def has_cuda() -> bool:
    """Whether CUDA works. Afterwards, `torch.cuda.is_available()` gives the same answer.

    Importing Lightning makes torch query NVML instead of CUDA. NVML also lists a GPU whose driver is too old for this
    build of torch. Any code that then tries to initialise CUDA fails, even in a run on the CPU.
    """
    import torch

    if os.environ.get(ASK_NVML) != "1":
        return torch.cuda.is_available()
    os.environ[ASK_NVML] = "0"
    works = torch.cuda.is_available()
    if works:
        os.environ[ASK_NVML] = "1"  # as Lightning has set it
    return works
