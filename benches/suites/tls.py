"""A TLS port for a server, with a self-signed certificate."""

from pathlib import Path

from harness.network import Host, free_port
from harness.processes import output


class TlsPort:
    """It uses TLS 1.3, with the same cipher whatever the server prefers."""

    def __init__(self, directory: Path) -> None:
        self.port = port = free_port()
        certificate, key = (str(directory / f"{port}.{kind}") for kind in ("crt", "key"))
        output(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes",
                "-days", "2", "-subj", "/CN=localhost", "-addext", f"subjectAltName=IP:{Host.address}",
                "-keyout", key, "-out", certificate])
        self.certificate = Path(certificate)
        self.directives = ["--tls-port", port, "--tls-cert-file", certificate, "--tls-key-file", key,
                           "--tls-auth-clients", "no", "--tls-protocols", "TLSv1.3",
                           "--tls-ciphersuites", "TLS_AES_256_GCM_SHA384"]
        # The arguments with which redis-benchmark reaches it.
        self.target = ["-p", port, "--tls", "--cacert", certificate]
