"""The Kubernetes example: its scaling query, evaluated by promtool, and its grace periods."""

import json
import subprocess

import yaml

from tests.support.workers import ROOT

DEPLOYMENT, SCALER = yaml.safe_load_all((ROOT / "examples" / "kubernetes.yaml").read_text())


def test_a_pod_that_is_removed_has_an_hour_to_finish_its_jobs():
    pod = DEPLOYMENT["spec"]["template"]["spec"]
    command = pod["containers"][0]["command"]

    assert 3600 <= int(command[command.index("--grace") + 1]) < pod["terminationGracePeriodSeconds"]


def test_the_scaler_asks_for_one_replica_per_busy_pod(tmp_path):
    (trigger,) = (one for one in SCALER["spec"]["triggers"] if one["metricType"] == "AverageValue")

    def case(replicas, **pods):
        series = [
            {"series": f'{name}{{pod="{pod.replace("_", "-")}"}}', "values": str(value)}
            for pod, values in pods.items()
            for name, value in zip(("dibs_jobs_running", "dibs_worker_ending"), values, strict=True)
        ]
        samples = [{"labels": "{}", "value": replicas * int(trigger["metadata"]["threshold"])}]
        check = {"expr": trigger["metadata"]["query"], "eval_time": "0m", "exp_samples": samples}
        return {"interval": "1m", "input_series": series, "promql_expr_test": [check]}

    cases = [
        case(2, shop_worker_a=(4, 0), shop_worker_b=(1, 0), shop_worker_idle=(0, 0)),
        case(0, shop_worker_ending=(1, 1), other_worker_a=(1, 0)),
    ]
    path = tmp_path / "cases.yml"
    path.write_text(json.dumps({"tests": cases}))

    ran = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)

    assert ran.returncode == 0, ran.stdout + ran.stderr
