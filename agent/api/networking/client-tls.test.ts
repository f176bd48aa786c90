// Tests validation of a DestinationRule's client TLS settings.
import { expect, test } from "bun:test";
import { clientTls, ignoredTlsFields } from "./client-tls.ts";

test("each client TLS mode validates its required, conflicting and unused fields", () => {
  const problems = (tls: object): string[] =>
    (clientTls.safeParse(tls).error?.issues ?? []).map(
      ({ path, message }) => `${path.join(".")} ${message}`,
    );
  const [clientCertificate, privateKey] = ["/a.pem", "/a.key"];
  expect(problems({ mode: "SIMPLE", sni: "a.example", subjectAltNames: ["b"] })).toEqual([]);
  expect(problems({ mode: "MUTUAL", clientCertificate, privateKey })).toEqual([]);
  expect(problems({ mode: "MUTUAL", credentialName: "partner" })).toEqual([]);
  expect(problems({ mode: "MUTUAL", credentialName: "../a" })[0]).toContain("credential's name");
  expect(problems({ mode: "SIMPLE", credentialName: "a", caCertificates: "/ca" })).toEqual([
    "caCertificates must not be set together with credentialName",
  ]);
  expect(problems({ mode: "SIMPLE", credentialName: "a", insecureSkipVerify: true })).toEqual([
    "credentialName must not be set together with insecureSkipVerify, which disables verification",
  ]);
  expect(problems({ mode: "MUTUAL", clientCertificate })).toEqual([
    "privateKey is missing: MUTUAL needs it",
  ]);
  expect(problems({ mode: "DISABLE", sni: "a.example", insecureSkipVerify: true })).toEqual([]);
  expect(ignoredTlsFields({ mode: "SIMPLE", privateKey, sni: "a" })).toEqual(["privateKey"]);
  expect(ignoredTlsFields({ mode: "ISTIO_MUTUAL", subjectAltNames: ["a"], sni: "a" })).toEqual([
    "sni",
  ]);
  expect(problems({ mode: "SIMPLE", caCertificates: "ca.pem" })).toEqual([
    "caCertificates must be the absolute path of a file on the clients' hosts",
  ]);
  expect(problems({ mode: "SIMPLE", insecureSkipVerify: true, caCertificates: "/ca" })).toEqual([
    "caCertificates must not be set together with insecureSkipVerify, which disables verification",
  ]);
});
