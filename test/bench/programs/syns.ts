// Sends TCP SYNs in batches (sendmmsg(2)), and prints the time for each. On one core that time
// covers the packet's whole path, including the receiving host's kernel.
//   bun syns.ts FROM TO PORT SECONDS     prints "sent N ns N"
import { dlopen, FFIType, ptr } from "bun:ffi";

/** Many source ports, as in a SYN flood. */
const PORTS = 16_384;
const FIRST_PORT = 32_768;
const BATCH = 64;

const { i32, u32 } = FFIType;
const pointer = FFIType.ptr;
const libc = dlopen("libc.so.6", {
  socket: { args: [i32, i32, i32], returns: i32 },
  bind: { args: [i32, pointer, u32], returns: i32 },
  connect: { args: [i32, pointer, u32], returns: i32 },
  sendmmsg: { args: [i32, pointer, u32, i32], returns: i32 },
}).symbols;

const AF_INET = 2;
const SOCK_RAW = 3;
const IPPROTO_TCP = 6;
const SYN = 2;
const TCP_BYTES = 20;
/** struct mmsghdr (recvmmsg(2)), struct iovec, struct sockaddr_in. */
const HEADER_BYTES = 64;
const VECTOR_BYTES = 16;
const NAME_BYTES = 16;

const bytesOf = (address: string): number[] => address.split(".").map(Number);
const sockaddr = (address: string): Uint8Array => {
  const bytes = new Uint8Array(NAME_BYTES);
  bytes.set([AF_INET, 0, 0, 0, ...bytesOf(address)]);
  return bytes;
};

/** Writes a SYN header. Its checksum covers the pseudo-header with the addresses (RFC 9293 3.1). */
function writeSyn(view: DataView, at: number, words: readonly number[], ports: [number, number]) {
  view.setUint16(at, ports[0]);
  view.setUint16(at + 2, ports[1]);
  view.setUint8(at + 12, (TCP_BYTES / 4) << 4);
  view.setUint8(at + 13, SYN);
  view.setUint16(at + 14, 64_240);
  let sum = words.reduce((all, word) => all + word, IPPROTO_TCP + TCP_BYTES);
  for (let i = 0; i < TCP_BYTES; i += 2) sum += view.getUint16(at + i);
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
  view.setUint16(at + 16, ~sum & 0xffff);
}

const [from = "", to = "", port = "", seconds = ""] = process.argv.slice(2);
const words = [...bytesOf(from), ...bytesOf(to)].map((byte, i) => (i % 2 === 0 ? byte << 8 : byte));
const packets = new Uint8Array(PORTS * TCP_BYTES);
const vectors = new Uint8Array(PORTS * VECTOR_BYTES);
const headers = new Uint8Array(PORTS * HEADER_BYTES);
const [packetView, vectorView, headerView] = [packets, vectors, headers].map(
  ({ buffer }) => new DataView(buffer),
) as [DataView, DataView, DataView];
for (let i = 0; i < PORTS; i++) {
  writeSyn(packetView, i * TCP_BYTES, words, [FIRST_PORT + i, Number(port)]);
  vectorView.setBigUint64(i * VECTOR_BYTES, BigInt(ptr(packets, i * TCP_BYTES)), true);
  vectorView.setBigUint64(i * VECTOR_BYTES + 8, BigInt(TCP_BYTES), true);
  headerView.setBigUint64(i * HEADER_BYTES + 16, BigInt(ptr(vectors, i * VECTOR_BYTES)), true);
  headerView.setBigUint64(i * HEADER_BYTES + 24, 1n, true);
}
const fd = libc.socket(AF_INET, SOCK_RAW, IPPROTO_TCP);
if (libc.bind(fd, ptr(sockaddr(from)), NAME_BYTES) !== 0) throw new Error(`bind ${from} failed`);
if (libc.connect(fd, ptr(sockaddr(to)), NAME_BYTES) !== 0) throw new Error(`no way to ${to}`);
let sent = 0;
const startMs = performance.now();
const endMs = startMs + Number(seconds) * 1_000;
while (performance.now() < endMs) {
  const count = libc.sendmmsg(fd, ptr(headers, (sent % PORTS) * HEADER_BYTES), BATCH, 0);
  // A short batch would shift the offset of the next one.
  if (count !== BATCH) throw new Error(`sent ${count} of ${BATCH}`);
  sent += count;
}
console.log(`sent ${sent} ns ${((performance.now() - startMs) * 1e6) / sent}`);
process.exit(0);
