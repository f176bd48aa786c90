// Sends one datagram with a spoofed source. Run as root: `forge-datagram.ts '{"from": .., "to": ..,
// "hex": ".."}'`.
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { RawSockets } from "#agent/os/udp/raw-sender.ts";

export interface Forged {
  readonly from: OriginalDestination;
  readonly to: OriginalDestination;
  readonly hex: string;
}

const { from, to, hex } = JSON.parse(process.argv[2] ?? "") as Forged;
const bytes = Uint8Array.from(Buffer.from(hex, "hex"));
const isSent = new RawSockets(new Loop()).replySender(from, to).send(bytes, 0, bytes.length);
process.exit(isSent ? 0 : 1);
