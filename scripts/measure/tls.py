"""Servers that get their load over TLS: `bench --only 'TLS_*'`."""
import shutil, subprocess, sys, tempfile

from measure.servers import Server


class TlsServer(Server):
    """A server with a TLS port for the load. Data is prepared over its plain port."""

    def __init__(self, name, binary, args):
        if not shutil.which("openssl"):
            sys.exit("bench: openssl is missing; it makes the certificate for the rows TLS_*")
        self.files = tempfile.TemporaryDirectory(prefix="holdfast-bench-tls-")
        cert, key = f"{self.files.name}/cert.pem", f"{self.files.name}/key.pem"
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
             "-nodes", "-days", "2", "-subj", "/CN=localhost", "-keyout", key, "-out", cert],
            check=True, capture_output=True)
        port = str(Server.free_port())
        # Both servers use the same cipher, whatever their libraries prefer.
        super().__init__(name, binary, [
            *args, "--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key,
            "--tls-auth-clients", "no", "--tls-protocols", "TLSv1.3",
            "--tls-ciphersuites", "TLS_AES_256_GCM_SHA384"])
        self.target = ["-p", port, "--tls", "--cacert", cert]

    def stop(self):
        super().stop()
        self.files.cleanup()
