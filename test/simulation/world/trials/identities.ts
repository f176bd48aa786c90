// Certificates, grants and tokens: what they admit, and that their end takes effect
// (docs/reference/certificates.md, docs/reference/roles.md).
import { expect } from "bun:test";
import type { Machine } from "#test/simulation/world/kernel/machine.ts";
import { resource } from "#test/simulation/world/variants/documents.ts";
import { ALL, expectAccess, expectSpread, expectSuccesses } from "./expectations.ts";
import { expectWithin, type Operations, openToV1, untilHealed } from "./operation.ts";
import type { Site } from "./site.ts";

const listCertificates = ({ mesh }: Site, host: Machine) =>
  mesh.require("config certs -o json", host);

export const IDENTITY_TRIALS: Operations = {
  /** A revocation ends open connections, from the client's side and from the app's, and outlasts restarts. */
  async "identity/revocation"(site) {
    const { mesh, namespace } = site;
    const [{ connection, flow }, other] = [await openToV1(site), await site.tcp({ as: "bob" })];
    const version = await other.send();
    // The host of a stolen key would not obey, so it does not hear of the revocation.
    const host = site.machineOf("alice");
    const loss = (from: Machine, to: Machine) => Number(to === host && mesh.servers.includes(from));
    mesh.network.losses.add(loss);
    const command = mesh.meshctl(`ca revoke vm0 ${namespace}/alice`);
    try {
      await site.sleep(4_000);
      expect([await connection.send(), await flow.send()]).toEqual(["ECONNRESET", "no reply"]);
      await expectAccess(site, { alice: "", bob: ALL });
      expect(await other.send()).toBe(version);
      for (const machine of [site.machineOf("v1"), site.machineOf("v2")]) {
        mesh.services.get(machine)?.restart();
        await mesh.untilReady(machine);
      }
      await expectAccess(site, { alice: "", bob: ALL });
    } finally {
      mesh.network.losses.delete(loss);
      await command;
    }
    await untilHealed(site);
    await expectAccess(site, { alice: "" });
    await mesh.meshctl(`ca revoke vm1 ${namespace}/web`);
    await site.sleep(2_000);
    await expectSpread(site, ["v2"], { as: "bob" });
  },

  /** Renewals and a new root replace certificates, and fail no call. */
  async "identity/rotation"(site) {
    const { mesh } = site;
    const { connection, flow } = await openToV1(site);
    const host = site.machineOf("v1");
    const rotate = async (): Promise<void> => {
      for (const [line, machine] of [
        ["host renew", host],
        ["ca rotate --yes", mesh.servers[0]],
      ] as const) {
        const before = await listCertificates(site, host);
        await site.sleep(2_000);
        await mesh.require(line, machine);
        await expectWithin(
          site,
          10_000,
          `${line} replaces certificates`,
          async () => (await listCertificates(site, host)) !== before,
        );
      }
    };
    const [, results] = await site.during(rotate(), 500);
    expectSuccesses(results);
    expect([await connection.send(), await flow.send()]).toEqual(["v1", "v1"]);
    await expectAccess(site, { bob: ALL });
  },

  /** A role bounds its operator's writes, a token ends, and a join token works for one host. */
  async "identity/tokens"(site) {
    const { mesh, namespace } = site;
    const [server] = mesh.servers;
    const login = async (name: string, options: string): Promise<string> => {
      const { token } = JSON.parse(
        await mesh.require(`auth operator create ${name}-${namespace} ${options} -o json`),
      );
      await mesh.require(mesh.loginCommand(server, token, name));
      await mesh.require("auth context use server0");
      return `--context ${name}`;
    };
    const exitOf = async (line: string, machine?: Machine) =>
      (await mesh.meshctl(line, machine)).status;
    const write = (context: string, metadata = {}) =>
      exitOf(
        `apply -f ${site.write([resource("BodyLimit", namespace, {}, metadata)])} --now --yes ${context}`,
      );
    const [reader, writer] = [
      await login("reader", "--role read --ttl 20s"),
      await login("writer", `--role write:${namespace}`),
    ];
    expect([await exitOf(`host list ${reader}`), await write(reader)]).toEqual([0, 1]);
    expect([await write(writer), await write(writer, { namespace: "guests" })]).toEqual([0, 1]);
    expect(await exitOf(`host grant add vm1 ${namespace}/bob --yes ${writer}`)).toBe(1);
    await mesh.require(`auth operator revoke writer-${namespace}`);
    const [first, second, late] = [
      mesh.addTemporaryHost(),
      mesh.addTemporaryHost(),
      mesh.addTemporaryHost(),
    ];
    for (const [ttl, hosts] of [
      ["1h", [first, second]],
      ["10s", [late]],
    ] as const) {
      const { token } = JSON.parse(
        await mesh.require(`host token create --host ${hosts[0].name} --ttl ${ttl} -o json`),
      );
      for (const { disk } of hosts) disk.install("/root/token", token);
    }
    const join = (host: Machine) =>
      exitOf("join --token-file /root/token --no-service --no-check", host);
    expect((await Promise.all([join(first), join(second)])).sort()).toEqual([0, 1]);
    await mesh.require(`host remove ${first.name} --yes`);
    await site.sleep(21_000);
    expect([await join(late), await exitOf(`host list ${reader}`), await write(writer)]).toEqual([
      1, 1, 1,
    ]);
  },
};
