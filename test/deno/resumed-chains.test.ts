// Tests the verdict of a Deno server on resumed sessions with valid chains of company CAs.
import { expect, test } from "bun:test";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import tls from "node:tls";
import { createCsr, issueCertificate, readCsr } from "../../agent/pki/x509.ts";
import { CHAIN_CASES, createCas } from "../support/security/company-chains.ts";
import { deno, denoEnvironment } from "./deno.ts";

/** Verdicts on the full handshake, on its resumption, and on a resumption without a record. */
const VERDICTS = {
  "six intermediates": "true,true,true",
  "a CA for both TLS purposes": "true,true,true",
  "a P-521 root": "true,true,false",
  "a permitted DNS domain": "true,true,false",
};

for (const [name, verdicts] of deno === undefined ? [] : Object.entries(VERDICTS)) {
  test(`a resumed session with ${name} keeps the verdict of its full handshake`, async () => {
    const directory = mkdtempSync(join(tmpdir(), "ironmesh-resumed-"));
    const cas = createCas(directory, CHAIN_CASES[name]?.cas ?? []).reverse();
    const { csrPem, keyPem: key } = await createCsr("spiffe://mesh.corp.test/ns/default/sa/a");
    const csr = await readCsr(csrPem);
    if (!csr.ok || cas[0] === undefined) throw new Error("the case has no leaf");
    const request = { ...csr.value, dns: ["a.corp.test"], nowMs: Date.now(), lifetimeMs: 600_000 };
    const pems = cas.map((ca) => ca.certificatePem);
    const cert = [await issueCertificate(cas[0], request), ...pems.slice(0, -1)].join("");
    const args = [
      "run",
      "-A",
      "--no-check",
      "test/deno/verdict-server.ts",
      JSON.stringify([cert, key, pems.at(-1)]),
    ];
    const server = spawn(deno ?? "", args, { env: denoEnvironment(directory) });
    try {
      const port = Number(String(await once(server.stdout, "data")));
      const options = { host: "127.0.0.1", port, cert, key, rejectUnauthorized: false };
      const first = tls.connect(options);
      const [[session], full] = await Promise.all([once(first, "session"), text(first)]);
      expect(`${full},${await text(tls.connect({ ...options, session }))}`).toBe(verdicts);
    } finally {
      server.kill();
      await once(server, "exit");
      rmSync(directory, { recursive: true });
    }
  }, 30_000);
}
