"""A fine-tuning batch that does not fit into memory is split, and has the same gradient."""

import pytest
import torch

from actbench.data.tasks.squad import load_squad
from actbench.training.finetuning import finetune as training
from actbench.training.module import RecipeModule
from actbench.training.runtime import footprint
from support.pretraining import train
from support.squad_files import made_up
from support.tiny import write_recipe
from support.toy_finetuning import finetuned, toy_data


def gradients_by_step(parent, folder, monkeypatch, room, **options):
    """Fine-tunes on a device that has room for so many examples. The steps have 8, 8 and 3 of them."""
    loss, clip = training._loss, RecipeModule.clip
    gradients = []

    def limited_loss(model, batch, **keywords):
        if len(batch["tokens"]) > room:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return loss(model, batch, **keywords)

    def recording_clip(module, optimizer):
        gradients.append(torch.cat([p.grad.flatten() for p in module.parameters() if p.grad is not None]))
        return clip(module, optimizer)

    with monkeypatch.context() as patch:
        patch.setattr(training, "_loss", limited_loss)
        patch.setattr(RecipeModule, "clip", recording_clip)
        return finetuned(parent, folder / str(room), train_size=19, lr=1e-7, **options), gradients


@pytest.mark.parametrize(
    ("family", "model", "task", "accumulate"),
    [
        ("bert", {}, "classes", 1),
        ("bert", {}, "spans", 1),
        ("bert", {"pooling": "mean"}, "classes", 2),
        ("gpt", {"layout": "gpt2"}, "classes", 1),
        ("gpt", {"layout": "llama", "d_ff": None, "moe": {"experts": 4, "top_k": 2, "d_expert": 16}}, "classes", 2),
    ],
)
def test_the_parts_have_the_gradient_of_the_whole_batch_with_dropout(
    tmp_path, corpus_file, monkeypatch, family, model, task, accumulate
):
    parent = train(write_recipe(tmp_path, corpus_file, family, model=model, budget={"steps": 1}))
    data = load_squad("squad", made_up(tmp_path / "data")) if task == "spans" else toy_data()
    whole, expected = gradients_by_step(parent, tmp_path, monkeypatch, 8, data=data, accumulate=accumulate)
    split, actual = gradients_by_step(parent, tmp_path, monkeypatch, 2, data=data, accumulate=accumulate)
    assert split.id == whole.id and "pieces" not in whole.info["hardware"]
    assert split.info["hardware"]["pieces"] == 4 // accumulate
    torch.testing.assert_close(actual, expected, rtol=1e-3, atol=1e-6)
    assert split.metrics()[0]["loss"] == pytest.approx(whole.metrics()[0]["loss"], rel=1e-5)


def test_a_small_device_splits_from_the_start_and_too_small_a_one_fails(encoder, tmp_path, monkeypatch):
    with pytest.raises(torch.OutOfMemoryError):
        gradients_by_step(encoder, tmp_path, monkeypatch, room=0)
    monkeypatch.setattr(footprint, "device_bytes", lambda device: 0)
    assert finetuned(encoder, tmp_path).info["hardware"]["pieces"] == 8
