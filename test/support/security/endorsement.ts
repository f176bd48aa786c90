// An endorsement key for tests without a config server (agent/io/trust-anchor.ts).
import "reflect-metadata";
import { generateKeyPairSync, randomBytes, sign } from "node:crypto";
import * as x509 from "@peculiar/x509";
import {
  ENDORSEMENT_HEAD,
  ENDORSEMENT_SIGNATURE_BYTES,
  writeAnchor,
} from "#agent/io/trust-anchor.ts";
import { publicEndorsementKey } from "#agent/pki/leaf-der.ts";

const { privateKey } = generateKeyPairSync("ed25519");
export const endorsementKeyPem = String(privateKey.export({ type: "pkcs8", format: "pem" }));
const publicKey = publicEndorsementKey(endorsementKeyPem);

export const testAnchor = (rootPem: string): string => writeAnchor(rootPem, publicKey);

/** Creates the certificate twice, because the endorsement signs the bytes before it. `params` needs both dates. */
export async function createEndorsed(params: x509.X509CertificateCreateParams) {
  const serialNumber = `01${randomBytes(15).toString("hex")}`;
  const create = (signature: Uint8Array) => {
    const der = Buffer.concat([Buffer.from(ENDORSEMENT_HEAD, "hex"), publicKey, signature]);
    const extensions = [...(params.extensions ?? []), new x509.Extension(der)];
    return x509.X509CertificateGenerator.create({ serialNumber, ...params, extensions });
  };
  const unsigned = Buffer.from((await create(Buffer.alloc(ENDORSEMENT_SIGNATURE_BYTES))).rawData);
  const signatureAt = 8 + unsigned.readUInt16BE(6) - ENDORSEMENT_SIGNATURE_BYTES;
  return create(sign(null, unsigned.subarray(4, signatureAt), privateKey));
}
