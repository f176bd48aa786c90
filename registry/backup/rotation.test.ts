// Tests restores and moves that meet a root rotation, with the control side of real agents.
import { afterEach, beforeEach, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { fetchUnverifiedRoots } from "#agent/pki/root-succession.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import { rotateMeshSecret } from "#registry/maintenance/rotate-secret.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { RotatingMesh } from "#test/support/server/rotating-mesh.ts";

let mesh: RotatingMesh;
beforeEach(async () => {
  mesh = new RotatingMesh();
  await mesh.start();
  await mesh.login();
  await mesh.join("a");
});
afterEach(() => mesh.close());

const server = (...words: string[]) => mesh.run("server", ...words, "--state-dir", mesh.stateDir);
const untilReview = (text: string) =>
  eventually(text, async () => (await server("review")).out.includes(text), 30_000);

/** Resolves to a function that restores the backup. */
async function backUp() {
  const [file, key] = [`${mesh.directory}/backup`, `${mesh.directory}/key`];
  await server("backup", file, "--recipient", (await mesh.run("server", "backup-key", key)).out);
  return async () => {
    await mesh.stop();
    rmSync(mesh.stateDir, { recursive: true });
    expect(await server("restore", file, "--identity", key)).toMatchObject({ exitCode: 0 });
    await mesh.start();
  };
}

test("a pending restore changes no root or secret, and lists a host under a root that it lacks", async () => {
  const restore = await backUp();
  const agent = await mesh.startAgent("a");
  await eventually("a receipt", () => agent.applier.receipt !== undefined, 30_000);
  await mesh.ca("rotate");
  await restore();
  // As in the phase renew: the host trusts both roots, and has a certificate of the new one.
  agent.trust.replace([...agent.trust.roots, ...mesh.registry.trustBundle]);
  agent.session.reconnect();
  await untilReview("a root that the backup lacks");
  expect(await fetchUnverifiedRoots(new URL(mesh.registry.url))).toBeUndefined();
  expect((await mesh.ca("rotate", "--compromised")).err).toContain("meshctl server review");
  await mesh.stop();
  const deps = { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
  await expect(
    rotateMeshSecret({ stateDir: mesh.stateDir, consul: undefined }, deps),
  ).rejects.toThrow("a restore is pending");
});

test("a backup from the start of a rotation serves hosts that have completed it", async () => {
  await mesh.ca("rotate", "--pause");
  const restore = await backUp();
  const agent = await mesh.startAgent("a");
  await mesh.ca("rotate", "--resume");
  await restore();
  await untilReview("the backup has a second root");
  await mesh.ca("rotate", "--resume", "--skip", "a");
  agent.session.reconnect();
  await untilReview("no differences");
  expect(agent.trust.roots).toEqual(mesh.registry.trustBundle);
});

test("a host that missed both a rotation and a move follows the announcement", async () => {
  await mesh.ca("rotate", "--pause");
  await mesh.ca("rotate", "--resume", "--skip", "a");
  await mesh.start({ listen: { address: "127.0.0.1", port: 0 } });
  const agent = await mesh.startAgent("a");
  const { url, caSha256 } = mesh.registry;
  const issuer = await Issuer.open("mesh.local", {
    files: new CaFiles(mesh.stateDir),
    nowMs: Date.now,
  });
  const payload = JSON.stringify({ announcedUrls: [url], caSha256, issuedAtMs: Date.now() });
  agent.announcements.receive(
    JSON.stringify(await issuer.signLongLived(payload)),
    "127.0.0.1",
    () => {},
  );
  await eventually("the host connects", () => agent.session.status.state === "open", 30_000);
});
