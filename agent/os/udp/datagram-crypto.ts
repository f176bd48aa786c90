// Implements DatagramCrypto (agent/base/net/datagrams.ts) with the runtime's crypto module.
import { hkdfSync } from "node:crypto";
import type { DatagramCrypto } from "#agent/base/net/datagrams.ts";
import { AesGcm } from "#agent/os/sys/aes-gcm.ts";

export const DATAGRAM_CRYPTO: DatagramCrypto = {
  randomBytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
  hkdf: (input, info, length) => new Uint8Array(hkdfSync("sha256", input, "", info, length)),
  aead: (key) => new AesGcm(key),
};
