// Tests the Nomad source with more namespaces than a real Nomad allows connections from one client.
import { expect, onTestFinished, test } from "bun:test";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { NomadSource } from "#registry/sources/nomad.ts";
import { describeOnPlatforms, PLATFORMS } from "#test/e2e/support/platforms.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { eventually } from "#test/support/hosts/hosts.ts";

const suite = await describeOnPlatforms("Nomad's namespaces");
const NAMESPACES = Array.from({ length: 150 }, (_, i) => `team-${i}`);
const POLICY = 'namespace "team-*" { capabilities = ["read-job"] }\nnode { policy = "read" }';

suite("a Nomad with 150 namespaces", () => {
  test("still serves other clients, and names a namespace that the token may not read", async () => {
    const directory = mkdtempSync(`${tmpdir()}/ironmesh-nomad-`);
    const [http, rpc, serf] = [await freePort(), await freePort(), await freePort()];
    writeFileSync(
      `${directory}/nomad.hcl`,
      `data_dir = "${directory}/data"
bind_addr = "127.0.0.1"
disable_update_check = true
advertise { http = "127.0.0.1" rpc = "127.0.0.1" serf = "127.0.0.1" }
ports { http = ${http} rpc = ${rpc} serf = ${serf} }
acl { enabled = true }
server { enabled = true bootstrap_expect = 1 num_schedulers = 1 }
consul { auto_advertise = false server_auto_join = false client_auto_join = false }`,
    );
    const args = ["agent", `-config=${directory}/nomad.hcl`];
    const nomad = spawn(`${PLATFORMS}/bin/nomad`, args, { stdio: "ignore" });
    const stop = new AbortController();
    onTestFinished(async () => {
      stop.abort();
      if (nomad.kill("SIGKILL")) await once(nomad, "exit");
      rmSync(directory, { recursive: true });
    });
    const address = `http://127.0.0.1:${http}`;
    let token = "";
    const post = async (path: string, body: object): Promise<string> => {
      const headers = { "x-nomad-token": token };
      const init = { method: "POST", headers, body: JSON.stringify(body), keepalive: false };
      const response = await fetch(`${address}/v1/${path}`, init);
      if (!response.ok) throw new Error(`${path}: ${response.status}`);
      return JSON.parse((await response.text()) || "{}").SecretID;
    };
    await eventually(
      "Nomad has a leader",
      async () => {
        token = await post("acl/bootstrap", {}).catch(() => "");
        return token !== "";
      },
      60_000,
    );
    for (const Name of NAMESPACES) await post("namespace", { Name });
    await post("acl/policy/mesh", { Name: "mesh", Rules: POLICY });
    const tokenFile = `${directory}/token`;
    const secret = await post("acl/token", { Type: "client", Policies: ["mesh"] });
    writeFileSync(tokenFile, secret, { mode: 0o600 });
    const [clock, timers] = [systemClock(), systemTimers()];
    const run = (namespaces: string[], changed: () => void): Promise<string> =>
      new NomadSource(
        { name: "nomad", namespace: undefined, addresses: [address], tokenFile, namespaces },
        { clock, timers, random: new SeededRandom(1), log: SILENT_LOG },
      )
        .run(
          {
            changed,
            unavailable() {},
            stored: async () => ({ services: [], tasks: [], notes: [] }),
          },
          stop.signal,
        )
        .then(String, String);
    const listed = Promise.withResolvers<void>();
    const ended = run(NAMESPACES, listed.resolve);
    // The watches start after the first report.
    const watching = listed.promise.then(() => Bun.sleep(2_000)).then(() => "watching");
    expect(await Promise.race([ended, watching])).toBe("watching");
    await post("namespace", { Name: "other" });
    expect(await run(["team-0", "other"], () => undefined)).toContain("answered 403");
  }, 120_000);
});
