// Tests `dynamicPorts` with real agents: new listeners, other programs, and failures of the agent.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { truncateSync, writeFileSync } from "node:fs";
import { addContainer } from "#test/e2e/support/container.ts";
import { clusterResources } from "#test/e2e/support/dynamic-ports.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, ADDRESS6, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";

const APP = 62_450;
const [OWN, FOREIGN, OUT_OF_RANGE, LOCAL, EXCEPTED] = [20_001, 20_002, 19_000, 20_003, 20_004];
const RESOURCES = clusterResources("app", APP, "20000-29999").replace(
  "mtls: { mode: STRICT }",
  `$&, portLevelMtls: { "${EXCEPTED}": { mode: PERMISSIVE } }`,
);

if (await canRun("dynamic ports"))
  describe.each(withRepeats<[string, string][]>(["nft", "declared"], ["iptables", "all"]))(
    "dynamic ports with %s, and the server in mode %s",
    (backend, mode) => {
      let mesh: Mesh;
      const root = async (host: HostName, line: string) =>
        (await mesh.hosts.run(host, ["sh", "-c", line], { uid: 0 })).stdout;

      async function listen(uid: number, port: number, options = "TCP6-LISTEN:PORT,fork") {
        const command = ["socat", `${options.replace("PORT", `${port}`)},reuseaddr`, "PIPE"];
        mesh.hosts.spawn("b", command, { uid, log: `echo-${port}` });
        await eventually("it listens", async () =>
          (await root("b", "ss -tln")).includes(`:${port} `),
        );
      }

      /** True if the server echoes `input`. */
      async function reaches(
        from: HostName,
        uid: number,
        port: number,
        to: string = ADDRESS.b,
        input = "secret",
      ) {
        const command = ["socat", "-t10", "-", `TCP:${to}:${port},connect-timeout=3`];
        return (await mesh.hosts.run(from, command, { uid, input })).stdout === input;
      }

      const capture = () =>
        WireCapture.start(mesh.hosts, ["--immediate-mode", "-U", "-s", "2000", "tcp"]);

      beforeAll(async () => {
        mesh = await Mesh.up({
          agentArgsOnA: ["--mode", "declared"],
          agentArgs: ["--redirect", backend, "--mode", mode],
        });
        for (const host of ["a", "b"])
          await mesh.meshctl("host", "grant", "add", host, "default/app");
        await mesh.apply(RESOURCES);
        for (const port of [OWN, OUT_OF_RANGE, EXCEPTED]) await listen(APP, port);
        await listen(APP, LOCAL, "TCP4-LISTEN:PORT,fork,bind=127.0.0.1");
        await listen(UID.unmanaged, FOREIGN);
      });
      afterAll(() => mesh?.down());

      test("the workload's listener gets mTLS, and another program's stays as it was", async () => {
        const wire = await capture();
        expect(await reaches("a", APP, OWN)).toBe(true);
        expect(await reaches("a", APP, FOREIGN, ADDRESS.b, "untouched")).toBe(true);
        await eventually("the capture has the last call", () => wire.packets.includes("untouched"));
        expect(await wire.stop()).not.toContain("secret");
        expect(await root("a", `conntrack -L -p tcp --dport ${FOREIGN}`)).toContain(
          `sport=${FOREIGN}`,
        );
        expect(await reaches("c", UID.outside, FOREIGN)).toBe(true);
        expect(await reaches("b", UID.client, FOREIGN, "127.0.0.1")).toBe(true);
      });

      test("policies apply to outsiders, members and local programs", async () => {
        for (const to of [ADDRESS.b, `[${ADDRESS6.b}]`]) {
          expect(await reaches("c", UID.outside, OWN, to)).toBe(false);
          expect(await reaches("a", UID.client, OWN, to)).toBe(false);
        }
        for (const to of [ADDRESS.b, "127.0.0.1", "[::1]"]) {
          expect(await reaches("b", APP, OWN, to)).toBe(true);
          expect(await reaches("b", UID.unmanaged, OWN, to)).toBe(false);
        }
      });

      test("a listener on loopback is not published", async () => {
        expect(await reaches("b", APP, LOCAL, "127.0.0.1")).toBe(true);
        expect(await reaches("a", APP, LOCAL)).toBe(false);
      });

      test("`address: loopback` publishes a port only to the members that a policy admits", async () => {
        await listen(APP + 1, 19_001, "TCP4-LISTEN:PORT,fork,bind=127.0.0.1");
        await mesh.apply(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: local, labels: { app: local } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${APP + 1} }
  address: loopback
  services: [{ name: local, ports: [{ port: 19001, protocol: TCP }] }]`);
        expect(await reaches("a", UID.client, 19_001)).toBe(false);
        await mesh.apply(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: local }
spec: { selector: { matchLabels: { app: local } }, rules: [{}] }`);
        expect(await reaches("a", UID.client, 19_001)).toBe(true);
        expect(await reaches("b", UID.unmanaged, 19_001, "127.0.0.1")).toBe(true);
        for (const to of [ADDRESS.b, `[${ADDRESS6.b}]`])
          expect(await reaches("c", UID.outside, 19_001, to)).toBe(false);
      });

      test("a ServiceEntry does not lead past the policies", async () => {
        await mesh.apply(`
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: detour }
spec:
  hosts: [detour.example]
  resolution: STATIC
  ports: [{ number: ${OWN}, name: tcp-own }, { number: ${FOREIGN}, name: tcp-foreign }]
  endpoints: [{ address: ${ADDRESS.b} }]`);
        for (const host of ["a", "b"] as const) {
          expect(await reaches(host, UID.unmanaged, FOREIGN, "detour.example")).toBe(true);
          expect(await reaches(host, UID.unmanaged, OWN, "detour.example")).toBe(false);
        }
        expect(await reaches("a", APP, OWN)).toBe(true);
      });

      test("status, check and adopt name the listener outside the range", async () => {
        const named = new RegExp(`default/app is STRICT.*listeners: TCP ${OUT_OF_RANGE}(?!,)`);
        await eventually("status warns", async () =>
          named.test((await mesh.operate("status")).stderr),
        );
        expect((await mesh.check("b")).stdout).toMatch(named);
        expect((await mesh.adopt("b", "--observe", "--for", "1s")).stdout).toMatch(named);
        const proposal = await mesh.meshctl("adopt");
        expect(proposal).toMatch(named);
        expect(proposal).toContain(`TCP ${OWN}: a Workload already declares it`);
      });

      test("edges lists the calls", async () => {
        await eventually(
          "the edge has mTLS",
          async () => {
            await reaches("a", APP, OWN);
            return /^app +dynamic-ports\.app\.default .* yes/m.test(
              (await mesh.operate("edges")).stdout,
            );
          },
          20_000,
        );
      });

      test("containers call with their own identity", async () => {
        const boxes = [await addContainer(mesh.hosts, "a"), await addContainer(mesh.hosts, "b")];
        try {
          await mesh.apply(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: box }
spec: { hosts: [a, b], serviceAccount: app, process: { network: 172.17.0.0/16 } }`);
          for (const box of boxes)
            for (const port of [OWN, FOREIGN])
              expect(
                await box.exec("sh", "-c", `echo hi | socat -t10 - TCP:${ADDRESS.b}:${port}`),
              ).toContain("hi");
        } finally {
          for (const box of boxes) await box.remove();
        }
      });

      test("a port follows its owner from one connection to the next", async () => {
        for (const uid of [UID.unmanaged, APP, UID.unmanaged]) {
          await listen(uid, 20_010, "TCP4-LISTEN:PORT");
          expect(await reaches("c", UID.outside, 20_010)).toBe(uid !== APP);
          if (uid === APP) expect(await reaches("a", APP, 20_010)).toBe(true);
        }
      });

      test("a listener that is bound to a device is covered too", async () => {
        await listen(APP, 20_013, "TCP6-LISTEN:PORT,fork,so-bindtodevice=eth0");
        expect(await reaches("a", APP, 20_013)).toBe(true);
        expect(await reaches("c", UID.outside, 20_013)).toBe(false);
        await listen(APP + 2, 19_002, "TCP4-LISTEN:PORT,fork,so-bindtodevice=eth0");
        await mesh.apply(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: bound }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${APP + 2} }
  services: [{ name: bound, ports: [{ port: 19002, protocol: TCP }] }]`);
        expect(await reaches("a", UID.client, 19_002)).toBe(true);
        expect(await reaches("c", UID.outside, 19_002)).toBe(true);
      });

      test("a connection outlasts its listener, a new version and a conntrack flush", async () => {
        await listen(APP, 20_011, "TCP4-LISTEN:PORT");
        const wire = await capture();
        const go = `${mesh.hosts.directory}/go`;
        const talk = `echo secret1; until [ -e ${go} ]; do sleep 0.1; done; echo secret2`;
        const line = `(${talk}) | socat -t30 - TCP:${ADDRESS.b}:20011`;
        mesh.hosts.spawn("a", ["sh", "-c", line], { uid: APP, log: "held" });
        await eventually("the first echo", () => mesh.log("held").includes("secret1"));
        await mesh.apply(RESOURCES.replace("[app]", "[app, other]"));
        await root("a", "conntrack -F");
        writeFileSync(go, "");
        await eventually("the second echo", () => mesh.log("held").includes("secret2"));
        expect(await wire.stop()).not.toContain("secret");
      });

      test("an older connection lasts through the declaration, and ends at the first policy", async () => {
        const [uid, port] = [APP + 7, 31_001];
        await listen(uid, port);
        const client = await mesh.remote("c", UID.outside);
        const isOpen = () => client.run((kit) => kit.sockets.get("old")?.destroyed === false);
        await client.run(
          (kit, to, host) => {
            const socket = kit.connect(to, host).on("error", () => {});
            kit.sockets.set("old", socket.resume());
            return new Promise<void>((resolve) => socket.once("connect", resolve));
          },
          port,
          ADDRESS.b,
        );
        for (const host of ["a", "b"])
          await mesh.meshctl("host", "grant", "add", host, "default/late");
        const [workload = "", , policy = ""] = clusterResources("late", uid, "31000-31099").split(
          "---",
        );
        await mesh.apply(workload);
        expect(await isOpen()).toBe(true);
        await mesh.apply(policy);
        await eventually("the connection is reset", async () => !(await isOpen()));
      });

      test("a PERMISSIVE port takes the plaintext that a policy allows", async () => {
        expect(await reaches("c", UID.outside, EXCEPTED)).toBe(false);
        await mesh.apply(`${RESOURCES}    - from: [{ source: { ipBlocks: [${ADDRESS.c}] } }]\n`);
        expect(await reaches("c", UID.outside, EXCEPTED)).toBe(true);
        expect(await reaches("c", UID.outside, OWN)).toBe(false);
      });

      test("a client whose agent is dead sends no plaintext", async () => {
        await mesh.kill("a");
        const wire = await capture();
        expect(await reaches("a", APP, OWN)).toBe(false);
        // Without its agent, the client cannot tell this listener from an impersonator of the workload.
        expect(await reaches("a", APP, FOREIGN)).toBe(false);
        expect(await reaches("a", UID.unmanaged, FOREIGN, ADDRESS.b, "untouched")).toBe(true);
        await eventually("the capture has the last call", () => wire.packets.includes("untouched"));
        expect(await wire.stop()).not.toContain("secret");
        mesh.startAgent("a");
        await mesh.untilServing("a");
      });

      test("a workload's container sends no plaintext while its agent is dead", async () => {
        const box = await addContainer(mesh.hosts, "a", 1);
        const line = `echo hi | socat -t10 - TCP:${ADDRESS.b}:${FOREIGN},connect-timeout=3 || :`;
        try {
          await eventually("the bridge has its rules", async () =>
            /docker1.*nfqueue_containers/i.test(await root("a", "nft list ruleset; iptables-save")),
          );
          expect(await box.exec("sh", "-c", line)).toContain("hi");
          await mesh.kill("a");
          expect(await box.exec("sh", "-c", line)).not.toContain("hi");
        } finally {
          await box.remove();
          mesh.startAgent("a");
          await mesh.untilServing("a");
        }
      });

      test("a workload sends no plaintext while its agent's queue is full", async () => {
        const fill = `for (let i = 0; i < 9_000; i++) require("net").connect(${FOREIGN}, "${ADDRESS.b}").on("error", () => {});
        setImmediate(() => process.exit());`;
        process.kill((await mesh.untilServing("a")).pid, "SIGSTOP");
        try {
          await mesh.hosts.run("a", ["prlimit", "--nofile=10000", "node", "-e", fill], {
            uid: APP,
          });
          expect(await reaches("a", APP, FOREIGN)).toBe(false);
        } finally {
          await mesh.kill("a");
          mesh.startAgent("a");
          await mesh.untilServing("a");
        }
      });

      test("a new listener is closed without an agent and after a flush", async () => {
        await mesh.kill("b");
        await root("b", "nft flush ruleset");
        await listen(APP, 20_012);
        const calls = [
          reaches("c", UID.outside, 20_012),
          reaches("c", UID.outside, 20_012, `[${ADDRESS6.b}]`),
          reaches("b", UID.unmanaged, 20_012, "127.0.0.1"),
          reaches("a", APP, 20_012),
        ];
        expect(await Promise.all(calls)).not.toContain(true);
        expect(await reaches("c", UID.outside, FOREIGN)).toBe(true);
        expect(await reaches("a", UID.unmanaged, FOREIGN)).toBe(true);
      });

      test("a workload does not fall back to plaintext without a reply of the agent", async () => {
        expect(await reaches("a", APP, FOREIGN)).toBe(false);
      });

      test("a host that lost its snapshot closes the listener at boot", async () => {
        for (const name of ["sources", "compiled"])
          truncateSync(`${mesh.stateOf("agent-b")}/snapshot/${name}.json`);
        await mesh.redirect("b", "remove");
        expect(await reaches("c", UID.outside, 20_012)).toBe(true);
        await mesh.redirect("b", "apply", "--boot");
        expect(await reaches("c", UID.outside, 20_012)).toBe(false);
      });

      test("SYN cookies do not open the listener", async () => {
        await root("b", "sysctl net.ipv4.tcp_syncookies=2");
        expect(await reaches("c", UID.outside, 20_012)).toBe(false);
        expect(await reaches("c", UID.outside, FOREIGN)).toBe(true);
      });
    },
  );
