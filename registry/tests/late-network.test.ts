// A config server that starts before its machine has an address, as it does at boot.
import { expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { hostname, tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "node:tls";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock } from "#agent/os/sys/clock.ts";
import { startRegistry } from "#registry/registry.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";

test("addresses that appear after the server's start are in tokens at once, and in its certificate within seconds", async () => {
  const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-late-"));
  const timers = new VirtualClock();
  let addresses: readonly string[] = [];
  const registry = await startRegistry(
    {
      stateDir,
      listen: { address: "127.0.0.1", port: 0 },
      advertise: [],
      trustDomain: "mesh.test",
    },
    { clock: systemClock(), timers, log: SILENT_LOG, hostAddresses: () => addresses },
  );
  const { port, trustBundle } = registry;
  const operator = readFileSync(registry.operatorTokenFile, "utf8").trim();
  const here = { url: `https://127.0.0.1:${port}`, trustBundle };
  const serversOfToken = async (): Promise<readonly string[]> => {
    const grant = { host: "vm1", serviceAccounts: [], ttlSeconds: 600 };
    const made = await apiRequest<{ token: string }>(here, "POST", "/v1/tokens", grant, {
      operator,
    });
    const token = parseJoinToken(made.body.token);
    return token.ok ? token.value.servers : [token.error];
  };
  const certified = (): Promise<string> =>
    new Promise((resolve, reject) => {
      const socket = connect({ host: "127.0.0.1", port, ca: [...trustBundle] }, () => {
        resolve(socket.getPeerCertificate().subjectaltname ?? "");
        socket.destroy();
      });
      socket.on("error", reject);
    });
  expect(await serversOfToken()).toEqual([`https://${hostname()}:${port}`]);
  addresses = ["10.0.0.5", "fd00::5"];
  expect(registry.url).toBe(`https://10.0.0.5:${port}`);
  expect(await serversOfToken()).toEqual([`https://10.0.0.5:${port}`, `https://[fd00::5]:${port}`]);
  timers.pass(5_000);
  while (!(await certified()).includes("IP Address:10.0.0.5")) await Bun.sleep(10);
  await registry.close();
  rmSync(stateDir, { recursive: true });
});
