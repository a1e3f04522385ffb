"""Certificates for servers that tests start."""

import subprocess


def make_certificate(folder, name):
    """Return the file of a self-signed certificate for localhost. Its key is in `NAME.key`."""
    key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
    words = f"openssl req -x509 {key} -subj /CN=localhost -out {name}.crt".split()
    subprocess.run(words, cwd=folder, check=True, capture_output=True)
    return folder / f"{name}.crt"
