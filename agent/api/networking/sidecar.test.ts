// Tests validation of Sidecar resources.
import { expect, test } from "bun:test";
import { sidecarSpec } from "./sidecar.ts";

/** Returns `PATH MESSAGE` for each validation error. */
const refusals = (spec: object): readonly string[] =>
  (sidecarSpec.safeParse(spec).error?.issues ?? []).map(
    ({ path, message }) => `${path.join(".")} ${message}`,
  );
const hosts = ["./*"];
const port = { number: 80, protocol: "HTTP" };

test("a Sidecar is rejected where Istio rejects it", () => {
  const other = { ...port, number: 81 };
  expect(refusals({ egress: [{ port, hosts }, { port: other, hosts }, { hosts }] })).toEqual([]);
  expect(
    refusals({
      egress: [
        { port, hosts },
        { port, hosts },
      ],
    }),
  ).toEqual(["egress.1.port.number is declared twice: 80"]);
  expect(refusals({ egress: [{ hosts }, { port, hosts }] })).toEqual([
    "egress.0 has no port, and so must be the last",
  ]);
  expect(refusals({ ingress: [{ port }, { port }] })).toEqual([
    "ingress.1.port.number is declared twice: 80",
  ]);
  expect(refusals({ egress: [{ bind: "127.0.0.1", hosts }] })).toEqual([
    "egress.0.bind requires `port` to be set",
  ]);
  for (const bind of ["localhost", "127.0.0.1:80", "10.0.0.0/8", ""])
    expect(refusals({ egress: [{ port, bind, hosts }], ingress: [{ port, bind }] })).toEqual([
      "ingress.0.bind must be an IP address",
      "egress.0.bind must be an IP address",
    ]);
  expect(refusals({ inboundConnectionPool: {} })).toEqual([
    "inboundConnectionPool must have one of tcp, http",
  ]);
});

test("ingress TLS termination needs certificate files and a TLS port", () => {
  const https = { number: 443, protocol: "HTTPS" };
  const files = { serverCertificate: "/a.crt", privateKey: "/a.key" };
  const tls = { mode: "SIMPLE", ...files };
  expect(refusals({ ingress: [{ port: https, tls }] })).toEqual([]);
  expect(refusals({ ingress: [{ port, tls }] })).toEqual([
    "ingress.0.tls needs a port of protocol HTTPS or TLS",
  ]);
  expect(refusals({ ingress: [{ port: https, tls: { ...tls, mode: "ISTIO_MUTUAL" } }] })).toContain(
    "ingress.0.tls.mode must be SIMPLE, MUTUAL or OPTIONAL_MUTUAL",
  );
  const named = { mode: "SIMPLE", credentialName: "shop" };
  expect(refusals({ ingress: [{ port: https, tls: named }] })).toEqual([
    "ingress.0.tls.credentialName is not allowed in a Sidecar: write serverCertificate, privateKey and caCertificates",
  ]);
});

test("unsupported Sidecar fields are rejected by name", () => {
  expect(refusals({ egress: [{ port, bind: "unix:///run/mesh.sock", hosts }] })).toEqual([
    "egress.0.bind must be an IP address: Unix sockets are not supported yet",
  ]);
  const http = { useClientProtocol: true };
  expect(refusals({ inboundConnectionPool: { http } })[0]).toStartWith(
    "inboundConnectionPool.http.useClientProtocol is not supported here",
  );
});
