// Tests services whose endpoints are host names. A real agent resolves them at its host's resolver,
// while curl gets a virtual IP from that agent.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { SECURE, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";

const can = await canRun("looking up host names of endpoints");

const PORT = { http: 7101, tcp: 7102 } as const;

const entry = (name: string, rest: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${name} }
spec:
  hosts: [${name}.lookup.test]
  ${rest.trim()}
---`;
const HTTP = `{ number: 80, name: http, protocol: HTTP, targetPort: ${PORT.http} }`;
const RESOURCES = `${entry("api", `resolution: DNS\n  ports: [${HTTP}]`)}${entry(
  "nobody",
  `resolution: DNS\n  ports: [${HTTP}]`,
)}${entry("here", `resolution: DNS\n  ports: [${HTTP}]`)}${entry(
  "unused",
  `resolution: DNS\n  ports: [${HTTP}]`,
)}${entry(
  "db",
  `resolution: DNS
  ports: [{ number: 5432, name: pg, protocol: TCP }]
  endpoints: [{ address: primary.lookup.test, ports: { pg: ${PORT.tcp} } }]`,
)}${entry(
  "pay",
  `resolution: DNS_ROUND_ROBIN\n  ports: [{ number: 443, name: tls, protocol: TLS, targetPort: ${SECURE.outside} }]`,
)}`;

if (can)
  describe("DNS resolution of endpoints", () => {
    let mesh: Mesh;
    let certificate: string;

    beforeAll(async () => {
      mesh = await Mesh.up({
        agentArgsOnA: ["--mode", "all"],
        serverArgs: ["--outbound-policy", "registry_only"],
      });
      const { certificatePem, keyPem } = await testServerPem(["pay.lookup.test"]);
      certificate = `${mesh.hosts.directory}/pay.pem`;
      writeFileSync(certificate, certificatePem);
      writeFileSync(`${mesh.hosts.directory}/pay.key`, keyPem);
      const app = await mesh.hosts.nodeProgram(
        new URL("../programs/tls-backend.ts", import.meta.url).pathname,
      );
      const files = [certificate, `${mesh.hosts.directory}/pay.key`];
      mesh.hosts.spawn("c", ["node", app, `${SECURE.outside}`, "paid", ...files], {
        uid: UID.outside,
        log: "paid",
      });
      await mesh.world.run((kit, port) => {
        const server = kit.createHttpServer((request, response) =>
          response.end(`${request.socket.localAddress}`.replace("::ffff:", "")),
        );
        return new Promise<void>((resolve) => server.listen(port, "::", () => resolve()));
      }, PORT.http);
      await mesh.world.run((kit, port) => {
        const server = kit.createServer((socket) => socket.end("ready\n"));
        return new Promise<void>((resolve) => server.listen(port, "::", () => resolve()));
      }, PORT.tcp);
      await mesh.apply(RESOURCES);
    });
    afterAll(() => mesh?.down());

    const setRecord = (
      name: string,
      addresses: readonly string[],
      how: { readonly ttl?: number; readonly fails?: boolean } = {},
    ): Promise<void> =>
      mesh.world.run(
        (kit, one, record) => {
          kit.names.set(one, record);
        },
        `${name}.lookup.test`,
        { addresses, ttl: 1, ...how },
      );
    const queryCount = (question: string): Promise<number> =>
      mesh.world.run((kit, one) => kit.counts.get(one) ?? 0, question);
    const lineOf = async (name: string): Promise<string> => {
      const lines = (await mesh.endpointsAt("a")).split("\n");
      return lines.find((line) => line.includes(`||${name}.lookup.test`)) ?? "";
    };

    test("a name is resolved on first use, once for all threads, and its IPv4 and IPv6 addresses are all used", async () => {
      await setRecord("api", [ADDRESS.c, ADDRESS6.c], { ttl: 300 });
      const bodies = new Set<string>();
      for (let i = 0; i < 12; i++)
        bodies.add((await mesh.curl(`http://api.lookup.test/${i}`)).body);
      expect([...bodies].sort()).toEqual([ADDRESS.c, ADDRESS6.c].sort());
      // The DNS proxy also sends A queries, to find the name's CNAME.
      expect(await queryCount("api.lookup.test AAAA")).toBe(1);
      expect(await queryCount("unused.lookup.test A")).toBe(0);
      expect(await lineOf("api")).toMatch(
        /10\.79\.1\.3:7101 \(api\.lookup\.test:7101: \d+s old, for 5m, from 10\.79\.1\.3\)/,
      );
      expect(await lineOf("unused")).toContain("not looked up: unused on this host");
      expect(await mesh.accessOf("a", "/3")).toMatchObject({
        response_code: 200,
        response_flags: "-",
        upstream_cluster: "outbound|80||api.lookup.test",
      });
    });

    test("a TCP port connects to the endpoint's own name and port", async () => {
      await setRecord("primary", [ADDRESS.c]);
      const args = ["-sS", "-m", "10", "telnet://db.lookup.test:5432"];
      const { stdout } = await mesh.hosts.run("a", ["curl", ...args], { uid: UID.client });
      expect(stdout).toBe("ready\n");
      expect(await queryCount("db.lookup.test AAAA")).toBe(0);
    });

    test("TLS passes through by SNI to the first address of a DNS_ROUND_ROBIN name", async () => {
      await setRecord("pay", [ADDRESS.c, "192.0.2.1"]);
      const { body } = await mesh.curl("--cacert", certificate, "https://pay.lookup.test/");
      expect(body).toBe("paid pay.lookup.test\n");
    });

    test("a name without an address or with a loopback address gives 503 UH, and the reason is shown", async () => {
      await setRecord("here", ["127.0.0.1"]);
      for (const name of ["nobody", "here"]) {
        const { code, seconds } = await mesh.curl(`http://${name}.lookup.test/${name}`);
        expect([code, seconds < 5]).toEqual(["503", true]);
        expect((await mesh.accessOf("a", `/${name}`)).response_flags).toBe("UH");
      }
      expect(await lineOf("here")).toContain("not dialled: 127.0.0.1: loopback");
    });

    test("explain reports that the target is a ServiceEntry, and points to `config endpoints`", async () => {
      const args = ["--from", "client", "--to", "api.lookup.test", "--method", "GET"];
      const { code, stderr } = await mesh.explainThere("a", ...args);
      expect([code, stderr]).toEqual([
        2,
        expect.stringContaining("is a ServiceEntry with no mesh workload"),
      ]);
      expect(stderr).toContain("meshctl config endpoints");
    });

    test("a name follows DNS changes, and keeps its last good addresses while the resolver fails", async () => {
      await setRecord("nobody", [ADDRESS.c]);
      await eventually("the name has an address", async () => {
        const { body } = await mesh.curl("http://nobody.lookup.test/");
        return body === ADDRESS.c;
      });
      await setRecord("nobody", [], { fails: true });
      await eventually("the cached answer is reported as stale", async () =>
        (await lineOf("nobody")).includes("stale: 10.79.1.3 responds with SERVFAIL"),
      );
      expect((await mesh.curl("http://nobody.lookup.test/")).body).toBe(ADDRESS.c);
      expect(mesh.log("agent-a")).toContain("cannot resolve a host name");
      expect(
        await mesh.metric("a", "ironmesh_dns_lookups_total", 'outcome="failed"'),
      ).toBeGreaterThan(0);
    });
  });
