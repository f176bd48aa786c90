// Tests real servers whose UDP replies have other ports than the request: Kamailio replies to the
// port in the Via header, and tftpd-hpa and dnsmasq reply from a new port. All are STRICT.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chmodSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { DatagramMesh } from "#test/e2e/support/datagram-mesh.ts";
import { onlyCallers, untilAcked, untilText } from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, ADDRESS6, canRun } from "#test/support/hosts/hosts.ts";
import { nameUsers, PeerPrograms } from "#test/support/hosts/peer-programs.ts";

const can = await canRun("SIP and TFTP");
const FILE = Array.from({ length: 4_000 }, (_, i) => `line ${i}\n`).join("");
const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: phones, labels: { app: phones } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.phones} }
  services:
    - name: phones
      ports:
        - { port: 5060, name: udp-sip }
        - { port: 69, name: udp-tftpd }
        - { port: 70, name: udp-silent }
${onlyCallers("phones", "client")}`;
const EVERYONE = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: everyone }
spec: { selector: { matchLabels: { app: phones } }, rules: [{}] }`;
const KAMAILIO = `children=1
disable_tcp=yes
auto_aliases=no
loadmodule "sl.so"
request_route { if (method != "ACK") sl_send_reply("200", "OK"); exit; }
`;
/** Arguments: own address, server, Via port, and `listen` to wait for the reply at that port. */
const OPTIONS = `import socket, sys
own, server, port, *listens = sys.argv[1:]
family = socket.AF_INET6 if ":" in own else socket.AF_INET
sender, listener = (socket.socket(family, socket.SOCK_DGRAM) for _ in "12")
if listens: listener.bind((own, int(port)))
via = f"[{own}]" if ":" in own else own
sender.sendto(f"OPTIONS sip:b SIP/2.0|Via: SIP/2.0/UDP {via}:{port};branch=z9hG4bK1|From: <sip:a@a>;tag=1|To: <sip:b@b>|Call-ID: 1|CSeq: 1 OPTIONS||".replace("|", "\\r\\n").encode(), (server, 5060))
listener.settimeout(20 if listens else 1)
print(listener.recv(2000).decode())`;

const CASES = withRepeats(
  ["nft", "IPv4", ADDRESS, undefined],
  ["iptables", "IPv6 and Deno", ADDRESS6, "b"],
);

for (const [backend, variant, address, denoHost] of can ? CASES : [])
  describe(`UDP replies with other ports, with ${backend}, ${variant}`, () => {
    const inUri = (ip: string): string => (ip.includes(":") ? `[${ip}]` : ip);
    let on: DatagramMesh;
    let env: PeerPrograms["env"];
    let directory: string;
    let targets: readonly string[];

    beforeAll(async () => {
      on = await DatagramMesh.up(backend, address, denoHost);
      const { hosts } = on.mesh;
      const peers = await PeerPrograms.unpack(hosts, "udp");
      env = peers.env;
      nameUsers(hosts, { phones: UID.phones });
      directory = `${hosts.directory}/files`;
      mkdirSync(directory);
      chmodSync(directory, 0o777);
      writeFileSync(`${directory}/boot`, FILE);
      writeFileSync(`${directory}/sip.cfg`, KAMAILIO);
      const kamailio = `exec kamailio -DD -E -f ${directory}/sip.cfg -Y ${directory} -L ${peers.root}/usr/lib/*/kamailio/modules -l 'udp:${inUri(address.b)}:5060'`;
      hosts.spawn("b", ["sh", "-c", kamailio], { uid: UID.phones, env, log: "kamailio" });
      await on.mesh.apply(RESOURCES);
      await untilAcked(on.mesh);
      await untilBound(5060);
      const { vip4, vip6 } = await on.mesh.vipOf("phones.default.mesh");
      targets = [address === ADDRESS ? vip4 : vip6, address.b];
    });
    afterAll(() => on?.down());

    const untilBound = (port: number) =>
      untilText(`:${port} `, async () => {
        const { stdout } = await on.mesh.hosts.run("b", ["ss", "-lun"], { uid: 0 });
        return stdout + on.mesh.log("tftp");
      });
    const asClient = (command: readonly string[], input = "") =>
      on.mesh.hosts.run("a", command, { uid: UID.client, env, input });
    const options = (...args: readonly string[]) =>
      asClient(["/usr/bin/python3", "-c", OPTIONS, address.a, address.b, ...args]);

    /** Between a and b, only the ports of sessions, gossip and heartbeats may appear. */
    async function expectEncrypted(work: () => Promise<void>): Promise<void> {
      const wire = await on.wireDuring(
        async () => {
          await work();
          await on.send(on.neighbour, { host: ADDRESS.c, port: 9, sizes: [1], withinMs: 1 });
        },
        (seen) => seen.includes(`> ${ADDRESS.c}.9:`),
      );
      const packets = wire
        .split("\n")
        .filter((line) => line.includes(` ${address.a}.`) && line.includes(` ${address.b}.`));
      expect(packets.filter((line) => !/\.(15008|15946|15948)\b/.test(line))).toEqual([]);
      expect(packets.some((line) => line.includes(".15008 >"))).toBe(true);
    }

    test("SIPp completes its calls to Kamailio, encrypted, also from the server's own port number", () =>
      expectEncrypted(async () => {
        for (const [i, target] of targets.entries()) {
          const args = `-sn uac -i ${address.a} -p ${5060 + i} -m 10 -nostdin -timeout 20 -timeout_error`;
          const { stdout, stderr } = await asClient([
            "sipp",
            ...args.split(" "),
            `${inUri(target)}:5060`,
          ]);
          expect(stdout + stderr).toMatch(/Successful call +\| +\d+ +\| +10 /);
        }
      }));

    test("a reply reaches a second socket of the client, but no other user's socket", () =>
      expectEncrypted(async () => {
        await on.stranger.run((kit) => kit.echoDatagrams(5071));
        await options("5071");
        expect((await options("5070", "listen")).stdout).toStartWith("SIP/2.0 200 OK");
        expect(await on.stranger.run((kit) => kit.counts.size)).toBe(0);
      }));

    test("a reply to a client of the virtual IP reaches a wildcard socket, but none on loopback", async () => {
      const [any, loopback] = address === ADDRESS ? ["0.0.0.0", "127.0.0.1"] : ["::", "::1"];
      const script = OPTIONS.replace("bind((own,", "bind((listens[0],");
      const run = (text: string, ...args: readonly string[]) =>
        asClient(["/usr/bin/python3", "-c", text, address.a, targets[0] ?? "", ...args]);
      expect((await run(script, "5073", any)).stdout).toStartWith("SIP/2.0 200 OK");
      expect((await run(script.replace("20 if", "2 if"), "5074", loopback)).stderr).toContain(
        "timed out",
      );
    });

    test("two identities at one address get their replies, unless both name the same port", async () => {
      await on.mesh.apply(EVERYONE);
      await untilAcked(on.mesh);
      const asStranger = (...args: readonly string[]) =>
        on.mesh.hosts.run("a", ["/usr/bin/python3", "-c", OPTIONS, address.a, address.b, ...args], {
          uid: UID.unmanaged,
        });
      expect((await asStranger("5075", "listen")).stdout).toStartWith("SIP/2.0 200 OK");
      expect((await options("5076", "listen")).stdout).toStartWith("SIP/2.0 200 OK");
      await asStranger("5076");
      await untilText("1", async () => `${await on.dropped("b", "ambiguous_reply")}`);
    });

    for (const [name, command, canWrite] of [
      [
        "dnsmasq",
        "dnsmasq -k -C /dev/null -x DIR/pid -p 0 -u phones --enable-tftp --tftp-root=DIR",
        false,
      ],
      // Last, because its child for an upload outlives it, and can keep the port.
      ["tftpd-hpa", "in.tftpd -L -c -u phones -s DIR", true],
    ] as const)
      test(`${name} serves several transfers of one client socket, encrypted`, async () => {
        const argv = command.replaceAll("DIR", directory).split(" ");
        const server = on.mesh.hosts.spawn("b", argv, { uid: 0, env, log: "tftp" });
        const exited = new Promise((resolve) => server.once("exit", resolve));
        await untilBound(69);
        await expectEncrypted(async () => {
          for (const [i, target] of targets.entries()) {
            const copies = [1, 2, ...(canWrite ? [3] : [])].map((n) => `${name}-${i}-${n}`);
            const script = [
              "binary",
              `get missing ${directory}/nothing`,
              ...copies.map((copy, n) =>
                n < 2 ? `get boot ${directory}/${copy}` : `put ${directory}/boot ${copy}`,
              ),
            ];
            const { stdout } = await asClient(["tftp", target], `${script.join("\n")}\nquit\n`);
            expect(stdout.match(/Error code.*|timed out/g)).toEqual([
              expect.stringContaining("not found"),
            ]);
            for (const copy of copies)
              await untilText(
                "true",
                async () => `${readFileSync(`${directory}/${copy}`, "utf8") === FILE}`,
              );
          }
        }).finally(() => server.kill() && exited);
      });

    test("another user of the server's host cannot answer a TFTP request", async () => {
      const server = `import os, socket
def socket_of(uid):
    os.seteuid(uid); made = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM); os.seteuid(0)
    return made
listener, other, own = map(socket_of, [${UID.phones}, ${UID.unmanaged}, ${UID.phones}])
listener.bind(("::", 70))
client = listener.recvfrom(512)[1]
other.sendto(b"\\0\\3\\0\\1forged", client); own.sendto(b"\\0\\3\\0\\1genuine", client)
own.recv(4)`;
      on.mesh.hosts.spawn("b", ["/usr/bin/python3", "-c", server], { uid: 0, log: "tftp" });
      await untilBound(70);
      const { stdout } = await asClient(["curl", "-sm20", `tftp://${inUri(address.b)}:70/boot`]);
      expect(stdout).toBe("genuine");
    });

    test("without an agent and after a flush, a STRICT port still sends its client's host no plaintext", () =>
      expectEncrypted(async () => {
        await options("5072", "listen");
        await on.mesh.kill("b");
        const send = `import socket
s = socket.socket(socket.AF_INET${address === ADDRESS ? "" : 6}, socket.SOCK_DGRAM)
s.bind(("", 70)); s.sendto(b"late", ("${address.a}", 5072))`;
        const script = '/usr/bin/python3 -c "$0"; nft flush ruleset; /usr/bin/python3 -c "$0"';
        const { code } = await on.mesh.hosts.run("b", ["sh", "-ec", script, send], { uid: 0 });
        expect(code).toBe(0);
      }));
  });
