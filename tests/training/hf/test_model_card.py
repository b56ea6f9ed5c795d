"""An export to `transformers` is made to be published, so it names none of the user's folders."""

import shutil

import pytest

from actbench.training.hf.export_model import export_model
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import warm_start_recipe
from support.checkpoints import imported, reference, save

OWN_CODE = """
from actbench.activations import Activation

class Noted(Activation):
    def __init__(self, notes: str = ""):
        super().__init__()

    def compute(self, x):
        return x.tanh()
"""


@pytest.mark.slow
def test_no_file_names_a_folder_of_the_model_the_text_or_the_code(tiny_recipe, corpus_file, tmp_path):
    home = tmp_path / "alex" / "secret-project"
    parent = imported(save(reference("gpt2"), home / "model"))
    text = shutil.copy(corpus_file, home)
    (home / "own.py").write_text(OWN_CODE)
    (home / "other.txt").write_text("Nothing of this was trained on. " * 50)
    changes = [
        f"corpus.files=[{text}]",
        f"validation.sets.other=[{home}/other.txt]",
        f"model.activation={{name: {home}/own.py:Noted, notes: {home}/notes.txt}}",
    ]
    recipe = warm_start_recipe(tiny_recipe("gpt", budget={"steps": 1}), changes, parent)
    child = pretrain(plan(recipe, parent.folder.parent), resume=False)
    for run in (parent, child):
        export_model(run, tmp_path / run.id)
        for file in (tmp_path / run.id).iterdir():
            assert b"alex" not in file.read_bytes() and b"secret-project" not in file.read_bytes(), file.name
    card = (tmp_path / child.id / "README.md").read_text()
    assert "notes: notes.txt" in card and "license: apache-2.0" in card and "steps: 1" in card
