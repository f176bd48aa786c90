// The CAs that verify the servers outside the mesh which agents and config servers call.

import { readFile } from "node:fs/promises";
import { decodeText } from "#agent/io/bounded-file.ts";
import { hostCaBundles } from "#agent/io/distribution.ts";

/**
 * Returns SSL_CERT_FILE or the distribution's bundle as PEM. It reads the file at each call, so a new
 * CA needs no restart. Only a host without a bundle gets the runtime's list, which lacks company CAs.
 */
export async function readHostCas(): Promise<string> {
  for (const path of hostCaBundles()) {
    const text = await readFile(path).then(decodeText, () => "");
    if (text.includes("BEGIN CERTIFICATE")) return text;
  }
  return process.getBuiltinModule("node:tls").rootCertificates.join("\n");
}
