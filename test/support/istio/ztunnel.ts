// A stand-in for istio-cni. It redirects an ambient pod's traffic, and passes the pod's network namespace
// to the node's ztunnel over ZDS (ztunnel's proto/zds.proto).
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import type { Pod } from "./pod.ts";

/** The executable. No registry has one, so ambient pods need this variable. */
export const ZTUNNEL = process.env["IRONMESH_ZTUNNEL"];

/** Sends each input line `HEX [FILE]` as a message with a descriptor, which Bun's sockets cannot do. */
const ZDS_SERVER = `import socket, sys
listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
listener.bind(sys.argv[1])
listener.listen()
listener.settimeout(120)
peer, _ = listener.accept()
peer.recv(1024)
for line in sys.stdin:
    message, *paths = line.split()
    files = [open(path) for path in paths]
    socket.send_fds(peer, [bytes.fromhex(message)], [file.fileno() for file in files])
    print(peer.recv(1024).hex(), flush=True)`;
const EMPTY_ACK = "0a00";

/** ztunnel marks its sockets with 1337, and connects to the app from the client's address. */
const REDIRECT = `table ip ambient {
  chain inbound {
    type nat hook prerouting priority -100
    meta mark != 1337 tcp dport != 15008 redirect to :15006
  }
  chain outbound {
    type nat hook output priority -100
    meta mark 1337 accept
    oifname lo accept
    meta l4proto { tcp, udp } th dport 53 redirect to :15053
    meta l4proto tcp redirect to :15001
  }
  chain from_ztunnel {
    type filter hook prerouting priority -150
    meta mark 1337 ct mark set 273
  }
  chain to_ztunnel {
    type route hook output priority -150
    ct mark 273 meta mark set 273
  }
}`;
const APPLY_REDIRECT =
  'nft "$0"; ip rule add fwmark 273 lookup 100; ip route add local default dev lo table 100';

function field(number: number, ...parts: readonly (string | Uint8Array)[]): Uint8Array {
  const value = Buffer.concat(parts.map((part) => Buffer.from(part)));
  return new BinaryWriter().tag(number, WireType.LengthDelimited).bytes(value).finish();
}

export function startCni(socketPath: string) {
  const server = spawn("python3", ["-c", ZDS_SERVER, socketPath], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  const replies = createInterface({ input: server.stdout })[Symbol.asyncIterator]();
  async function send(request: Uint8Array, file = ""): Promise<void> {
    server.stdin.write(`${Buffer.from(request).toString("hex")} ${file}\n`);
    const { value = "" } = await replies.next();
    if (value !== EMPTY_ACK) throw new Error(`ZDS request failed: ${Buffer.from(value, "hex")}`);
  }
  return {
    /** Sends the empty snapshot. */
    untilConnected: () => send(field(3)),
    async add({ name, namespace, account, sandbox }: Pod): Promise<void> {
      await sandbox.run(["sh", "-ec", APPLY_REDIRECT, REDIRECT]);
      const info = field(2, field(1, name), field(2, namespace), field(3, account));
      await send(field(1, field(1, name), info), `/run/netns/${sandbox.netns}`);
    },
    remove: ({ name }: Pod) => send(field(2, field(2, name))),
    stop: () => server.kill(),
  };
}
