// Tests how the runtime's description of a peer's chain becomes a verdict and an expiry.
import { expect, test } from "bun:test";
import { ChainExpiries } from "./chain-expiry.ts";
import { chainRefusal } from "./mesh-certificate.ts";
import type { PeerCertificate, RawSocket } from "./tls-stream.ts";

test.each([
  ["CERT_SIGNATURE_FAILURE", "untrusted_issuer"],
  ["SELF_SIGNED_CERT_IN_CHAIN", "untrusted_issuer"],
  ["INVALID_PURPOSE", "untrusted_issuer"],
  ["CERT_NOT_YET_VALID", "expired"],
  [undefined, "tls_error"],
] as const)("the verification error %s is rejected as %s", (code, refusal) => {
  expect(chainRefusal(Object.assign(new Error(), { code }))).toBe(refusal);
});

test.each([false, true])(
  "an issuer that expired yesterday ends only a resumed session: %p",
  (isResumed) => {
    const raw = new Uint8Array();
    const socket = {
      isSessionReused: () => isResumed,
      getPeerCertificate: () => ({ raw, issuerCertificate: { raw, valid_to: "2030-01-01" } }),
    } as unknown as RawSocket;
    const leaf = { fingerprint256: "a", validTo: "2030-01-03" } as PeerCertificate;
    const expiries = new ChainExpiries({ wallMs: () => Date.parse("2030-01-02") });
    expect(expiries.of(socket, leaf).isExpired).toBe(isResumed);
  },
);
