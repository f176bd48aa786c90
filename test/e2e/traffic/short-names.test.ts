// Tests that two teams on one host each reach their own service by its short name.

import { beforeAll, describe, expect, test } from "bun:test";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { sharedMesh } from "#test/e2e/support/shared-mesh.ts";
import { canRun } from "#test/support/hosts/hosts.ts";

const TEAM = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: worker, namespace: team-a }
spec:
  hosts: [a]
  serviceAccount: worker
  process: { uid: ${UID.outside} }
  services: [{ name: web, ports: [{ port: 80, targetPort: 7301, protocol: HTTP }] }]
`;

if (await canRun("short names on a host with two namespaces"))
  describe("a name that two of the host's namespaces have", () => {
    let mesh: Mesh;
    const dig = async (uid: number, ...words: string[]): Promise<string> =>
      (await mesh.hosts.run("a", ["dig", "+noall", "+answer", ...words], { uid })).stdout
        .trim()
        .replace(/^\S+\s+(\d+)\s+IN\s+A\s+/, "$1 s: ");

    beforeAll(async () => {
      mesh = await sharedMesh();
      await mesh.meshctl("host", "grant", "add", "a", "team-a/worker");
      await mesh.apply(TEAM);
      await (await mesh.remote("a", UID.outside)).run((kit) => {
        kit.createHttpServer((_, response) => response.end("team")).listen(7301, "::");
      });
    });

    test.each(["web", "web.service.consul", "+tcp web"])(
      "means the sender's own service, and no cache may keep it: %s",
      async (query) => {
        const ofTeam = `0 s: ${(await mesh.vipOf("web.team-a")).vip4}`;
        const ofDefault = `0 s: ${(await mesh.vipOf("web.default")).vip4}`;
        const senders = [UID.outside, UID.client, UID.unmanaged];
        expect(await Promise.all(senders.map((uid) => dig(uid, ...query.split(" "))))).toEqual([
          ofTeam,
          ofDefault,
          ofDefault,
        ]);
      },
    );

    test("leads a request to that service", async () => {
      const get = async (uid: number, url: string) =>
        (await mesh.hosts.run("a", ["curl", "-s", "-m", "10", url], { uid })).stdout.trim();
      expect(await get(UID.outside, "web/status/200")).toBe("team");
      expect(await get(UID.outside, "web.default/status/200")).toBe("status 200");
      expect(await get(UID.client, "web/status/200")).toBe("status 200");
    });

    test("leaves other names as they were", async () => {
      expect(await dig(UID.outside, "raw")).toBe(`5 s: ${(await mesh.vipOf("raw")).vip4}`);
    });
  });
