// Counts the agent's routes and routing rules in the kernel, and detects other programs' rules that
// precede them.

import { AF_INET, AF_INET6 } from "#agent/os/sys/libc.ts";
import { DNS_TABLE, ROUTE_PROTOCOL } from "#agent/os/sys/marks.ts";
import { Rtnetlink } from "./rtnetlink.ts";

const RTM_GETROUTE = 26;
const RTM_GETRULE = 34;
const RTA_TABLE = 15;
const FRA_PRIORITY = 6;
const FRA_L3MDEV = 19;
const FRA_PROTOCOL = 21;
const LOCAL_TABLE = 255;
/** In struct rtmsg and struct fib_rule_hdr. */
const TABLE_AT = 4;
/** In struct rtmsg. */
const PROTOCOL_AT = 5;

const headOf = (family: number, protocol = 0) => [family, 0, 0, 0, 0, protocol, 0, 0, 0, 0, 0, 0];

export class RouteSocket {
  #socket: Rtnetlink | undefined;

  /**
   * For each family: the number of our rules, the priority of the first foreign rule, and the
   * number of our routes in each table. The priority shows whether our rules must move (see
   * agent/redirect/backends/routes.ts).
   */
  count(): readonly number[] {
    this.#socket ??= new Rtnetlink();
    const socket = this.#socket;
    return [AF_INET, AF_INET6].flatMap((family) => [
      ...countRules(socket, family),
      countRoutes(socket, family, LOCAL_TABLE),
      countRoutes(socket, family, DNS_TABLE),
    ]);
  }
}

function countRoutes(socket: Rtnetlink, family: number, table: number): number {
  let ours = 0;
  const head = headOf(family, ROUTE_PROTOCOL);
  socket.query({ type: RTM_GETROUTE, isDump: true, head, attribute: [RTA_TABLE, table] }, (at) => {
    if (socket.bytes[at + PROTOCOL_AT] === ROUTE_PROTOCOL) ours++;
  });
  return ours;
}

/** `first` is the priority of the first foreign rule. Rules that come after ours do not matter. */
function countRules(socket: Rtnetlink, family: number): [ours: number, first: number] {
  const { view, bytes } = socket;
  let [ours, first] = [0, DNS_TABLE + 1];
  socket.query({ type: RTM_GETRULE, isDump: true, head: headOf(family) }, (headAt, attributes) => {
    const found = attributes();
    const byteOf = (type: number): number => bytes[found.get(type) ?? -1] ?? 0;
    const priorityAt = found.get(FRA_PRIORITY);
    const priority = priorityAt === undefined ? 0 : view.getUint32(priorityAt, true);
    if (byteOf(FRA_PROTOCOL) === ROUTE_PROTOCOL) ours++;
    else if (priority > 0 && byteOf(FRA_L3MDEV) === 0 && bytes[headAt + TABLE_AT] !== LOCAL_TABLE)
      first = Math.min(first, priority);
  });
  return [ours, first];
}
