"""A user's package with a data file and a model, installed from wheels; and brokers without it."""

import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path

from brokers_for_tests import until
from ports_for_tests import free_address

import activebroker as ab

NAMES = ("atlanta", "dallas", "houston")
JOB = """
import os
import activebroker as ab
from shop.steps import Score

def shop(fabric):
    orders = fabric.channel("orders", ab.Json)
    orders.map_batches((Score, ab.File(os.environ["MODEL"])), format="numpy", name="scored")
"""
STEPS = """
import json
from importlib.resources import files
import joblib
import numpy as np

BONUS = {bonus}

class Score:
    def __init__(self, path):
        self.model = joblib.load(path)

    def __call__(self, batch):
        vat = json.loads(files("shop").joinpath("data", "vat.json").read_text())
        predicted = np.rint(self.model.predict(batch["n"].reshape(-1, 1))).astype(int)
        return {{"n": batch["n"], "score": predicted + vat + BONUS}}
"""


def install(folder, version, bonus, vat):
    """Build a release as a wheel, and install it into `folder / "site"`."""
    info = f"shop-{version}.dist-info"
    files = {
        "shop/__init__.py": "",
        "shop/job.py": JOB,
        "shop/steps.py": STEPS.format(bonus=bonus),
        "shop/data/vat.json": json.dumps(vat),
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: shop\nVersion: {version}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{name},,\n" for name in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(wheel := folder / f"shop-{version}-py3-none-any.whl", "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    command = ["uv", "pip", "install", "-q", "--no-cache", "--python", sys.executable]
    subprocess.run([*command, "--target", folder / "site", wheel], check=True)
    return folder / "site"


def train(path, slope):
    import joblib
    from sklearn.linear_model import LinearRegression

    joblib.dump(LinearRegression().fit([[0], [1]], [0, slope]), path)


class Brokers:
    """Three durable brokers. Each has temporary files of its own, as on a machine of its own."""

    def __init__(self, folder):
        self.folder, self.key, self.running = Path(folder), ab.generate_key(), {}
        self.listens = {name: free_address() for name in NAMES}
        self.address = ",".join(self.listens.values())

    def __enter__(self):
        self.start(NAMES[0])
        self.start(*NAMES[1:])
        return self

    def __exit__(self, *_):
        self.stop(*self.running, kill=True)

    def start(self, *names, python=sys.executable, waits=True):
        before = {name: self._welcomes(name) for name in names}
        for name in names:
            (home := self.folder / name).mkdir(exist_ok=True)
            command = ["broker", "--name", name, "--listen", self.listens[name], "--data", "data"]
            command += ["--join", self.address] * (name != NAMES[0] or before[name] > 0)
            own = {"ACTIVEBROKER_KEY": self.key, "TMPDIR": str(home), "COLUMNS": "200"}
            with (home / "log").open("a") as log:
                self.running[name] = subprocess.Popen(
                    [python, "-m", "activebroker", *command],
                    cwd=home,
                    env=os.environ | own,
                    stdout=log,
                    stderr=log,
                )
        if waits:
            until(lambda: all(self._welcomes(e) > before[e] for e in names), f"{names} run", 90)

    def stop(self, *names, kill=False):
        stopped = [self.running.pop(name) for name in names]
        for process in stopped:
            process.kill() if kill else process.terminate()
        for process in stopped:
            process.wait(60)

    def connect(self):
        return ab.connect(self.address, self.key)

    def command(self, name, *arguments, **variables):
        """Run a command of a user, who has temporary files of their own too."""
        (home := self.folder / "user").mkdir(exist_ok=True)
        own = {"ACTIVEBROKER_KEY": self.key, "TMPDIR": str(home), "COLUMNS": "300"}
        command = [sys.executable, "-m", "activebroker", name, self.address, *arguments]
        return subprocess.run(
            command, cwd=home, env=os.environ | own | variables, capture_output=True, text=True
        )

    def _welcomes(self, name):
        log = self.folder / name / "log"
        return log.read_text().count("listens at") if log.exists() else 0
