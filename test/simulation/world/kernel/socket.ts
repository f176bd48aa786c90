// What all sockets share: options, bind(2), and the lookup of a packet's socket.
import {
  IP_TRANSPARENT,
  SO_ATTACH_FILTER,
  SO_MARK,
  SO_REUSEADDR,
  SO_REUSEPORT,
  SOL_IP,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";
import type { Machine } from "./machine.ts";
import { E, OpenFile } from "./open-file.ts";

/** A Unix socket's address is its path. */
export interface End {
  readonly address: string;
  readonly port: number;
}

export const ANY = "0.0.0.0";
export const isSameEnd = (a: End | undefined, b: End): boolean =>
  a?.address === b.address && a.port === b.port;

export interface Message {
  readonly bytes: Buffer;
  readonly from?: End | undefined;
  readonly to?: End | undefined;
  /** SCM_RIGHTS. */
  readonly files?: readonly OpenFile[];
}

export abstract class Socket extends OpenFile {
  readonly machine: Machine;
  readonly uid: number;
  abstract readonly protocol: "tcp" | "udp" | "unix";
  local: End = { address: ANY, port: 0 };
  remote: End | undefined;
  /** SO_ERROR. */
  error = 0;
  protected options = new Map<number, number>();

  constructor(machine: Machine, uid: number) {
    super();
    this.machine = machine;
    this.uid = uid;
  }

  /** Whether new peers can reach it. */
  abstract get isListening(): boolean;
  abstract connect(to: End): number;
  /** Takes ownership of the bytes. Returns how many it accepted. */
  abstract send(message: Message): number;
  /** An empty message is the end of the stream. */
  abstract receive(bytesMax: number, peeks?: boolean): Message | number;
  abstract shutdown(how: number): number;

  option(level: number, name: number): number | undefined {
    return this.options.get((level << 8) | name);
  }

  setOption(level: number, name: number, value: number): void {
    this.options.set((level << 8) | name, value);
  }

  detachFilter(): number {
    return this.options.delete((SOL_SOCKET << 8) | SO_ATTACH_FILTER) ? 0 : -E.ENOENT;
  }

  get mark(): number {
    return this.option(SOL_SOCKET, SO_MARK) ?? 0;
  }

  takeError(): number {
    const { error } = this;
    this.error = 0;
    return error;
  }

  bind({ address, port }: End): number {
    const { machine } = this;
    if (address !== ANY && !machine.isLocal(address) && !this.option(SOL_IP, IP_TRANSPARENT))
      return -E.EADDRNOTAVAIL;
    if (address.startsWith("/")) return this.#bindPath(address);
    const wanted = { address, port: port || machine.ephemeralPort() };
    if (socketsAt(machine, this.protocol, wanted).some((other) => !this.#sharesPortWith(other)))
      return -E.EADDRINUSE;
    this.register(wanted);
    return 0;
  }

  #bindPath(address: string): number {
    const { disk } = this.machine;
    if (disk.find(address) !== undefined) return -E.EADDRINUSE;
    disk.create(address, "socket", 0o660, this.uid).socket = this;
    this.register({ address, port: 0 });
    return 0;
  }

  #sharesPortWith(other: Socket): boolean {
    const both = (name: number) => [this, other].every((one) => one.option(SOL_SOCKET, name));
    return (
      (both(SO_REUSEPORT) && other.uid === this.uid) ||
      (both(SO_REUSEADDR) && (this.protocol === "udp" || !other.isListening))
    );
  }

  /** Binds the port if that is still open, and returns the source of packets to `to`. */
  protected sourceFor(to: End): End {
    if (this.local.port === 0) this.bind(this.local);
    if (this.local.address !== ANY) return this.local;
    const { address, firewall } = this.machine;
    const isLoopback = to.address.startsWith("127.") || firewall.routesLocally(to.address, 0);
    return { address: isLoopback ? "127.0.0.1" : address, port: this.local.port };
  }

  protected hasRoute({ address }: End): boolean {
    return this.machine.isLinkUp || this.machine.isLocal(address, this.mark);
  }

  protected register(local: End): void {
    const { sockets } = this.machine;
    this.local = local;
    sockets.set(local.port, (sockets.get(local.port) ?? new Set()).add(this));
  }

  /** Removes it from the kernel, and sends nothing. */
  destroy(): void {
    const sockets = this.machine.sockets.get(this.local.port);
    if (sockets?.delete(this) && sockets.size === 0) this.machine.sockets.delete(this.local.port);
  }

  protected override close(): void {
    this.destroy();
  }
}

export const socketsAt = (machine: Machine, protocol: string, { address, port }: End): Socket[] =>
  [...(machine.sockets.get(port) ?? [])].filter(
    (one) =>
      one.protocol === protocol &&
      (one.local.address === address || one.local.address === ANY || address === ANY),
  );

/** The most specific listener. `sourcePort` chooses among those with SO_REUSEPORT. */
export function findListener(machine: Machine, protocol: string, at: End, sourcePort = 0) {
  const all = at.address.startsWith("/")
    ? [machine.disk.find(at.address)?.socket]
    : socketsAt(machine, protocol, at);
  const listeners = all.filter((one) => one?.isListening);
  const specific = listeners.filter((one) => one?.local.address !== ANY);
  const best = specific.length > 0 ? specific : listeners;
  // Like the kernel's hash, this spreads ports that rise in equal steps.
  return best[Bun.hash.murmur32v3(`${sourcePort}`) % best.length];
}

export const findConnected = (machine: Machine, protocol: string, local: End, remote: End) =>
  socketsAt(machine, protocol, local).findLast((one) => isSameEnd(one.remote, remote));
