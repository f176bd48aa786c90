// A Bun client resumes its session at an agent under Deno, whose four threads share the mesh port.
// Only a full handshake can verify this chain, because it has name constraints.
import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";
import { deno } from "./deno.ts";

const RESUMPTIONS = 60;

/** Prints whether the agent sent data on each connection. It sends none to a rejected client. */
const CLIENT = `
const options = JSON.parse(await Bun.stdin.text());
let session;
for (let i = 0; i <= ${RESUMPTIONS}; i++) {
  const socket = require("node:tls").connect({ ...options, session });
  socket.on("session", (issued) => { session = issued; });
  socket.write("PRI * HTTP/2.0\\r\\n\\r\\nSM\\r\\n\\r\\n");
  console.log(await new Promise((resolve) => {
    socket.on("data", () => resolve(socket.isSessionReused() ? "resumed" : "full"));
    for (const event of ["error", "close"]) socket.on(event, () => resolve("rejected"));
  }));
  socket.destroy();
}`;

if (deno !== undefined && (await canRun("resumed sessions under Deno")))
  test("each thread either resumes a session or does a full handshake, and rejects none", async () => {
    const mesh = await Mesh.up({
      prepare: async ({ directory }, early) => {
        const nameConstraints = `permitted;DNS:example.com,permitted;IP:${ADDRESS.c}/255.255.255.255`;
        const issuer = opensslCa(directory, opensslCa(directory, undefined), {
          extensions: { nameConstraints },
        });
        const state = early.stateOf("server");
        await early.meshctl("ca", "import", issuer, "--state-dir", state);
        execFileSync("chown", ["-R", `${UID.server}:${UID.server}`, state]);
        early.useDeno("b");
      },
    });
    try {
      await eventually(
        "a request succeeds",
        async () => (await mesh.curl("http://web/")).code === "200",
      );
      const { certificates, keyPem: key } = mesh.clientKey();
      const input = JSON.stringify({
        host: ADDRESS.b,
        port: 15_008,
        cert: certificates.join("\n"),
        key,
        ALPNProtocols: ["h2"],
        rejectUnauthorized: false,
      });
      const command = [mesh.hosts.publicDir.runtime, "-e", CLIENT];
      const { stdout, stderr } = await mesh.hosts.run("c", command, { uid: 0, input }, 120_000);
      expect(new Set(`${stdout}${stderr}`.trim().split("\n"))).toEqual(
        new Set(["full", "resumed"]),
      );
    } finally {
      await mesh.down();
    }
  }, 300_000);
