// Sends log lines to syslog: RFC 5424 over UDP (RFC 5426) or TCP (octet counting, RFC 6587 3.4.1),
// or the BSD format on a local socket.

import { createSocket, type Socket as DatagramSocket } from "node:dgram";
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import { hostname } from "node:os";
import { Backoff } from "#agent/base/backoff.ts";
import { formatTime } from "#agent/base/format/time-format.ts";
import type { LineWriter } from "#agent/base/log.ts";
import { type Arena, errnoReader, mapArena } from "#agent/os/sys/ffi.ts";
import {
  AF_UNIX,
  EAGAIN,
  errnoName,
  openLibc,
  SOCK_DGRAM,
  SOCK_FLAGS,
} from "#agent/os/sys/libc.ts";

const INFORMATIONAL = 6;
const APP_NAME = "ironmesh";
/** The writer reconnects if the server accepts nothing for this long. */
const STALL_MS = 10_000;

/** `address`: `udp://HOST:PORT`, `tcp://HOST:PORT`, or the path of a datagram socket. The port defaults to 514. */
export function syslogWriter(address: string, facility: number): LineWriter {
  if (address.startsWith("/")) return localWriter(address, priorityOf(facility));
  const url = new URL(address);
  const messagesOf = (lines: Buffer) => prefixed(syslogHeader(facility, "access"), lines);
  return (url.protocol === "udp:" ? udpWriter : tcpWriter)(serverOf(url, 514), messagesOf);
}

const priorityOf = (facility: number): string => `<${facility * 8 + INFORMATIONAL}>`;

export const serverOf = (url: URL, defaultPort: number): Server => ({
  host: url.hostname.replace(/^\[|\]$/g, ""),
  port: Number(url.port || defaultPort),
});

/** The text before a message (RFC 5424 6), with the current time. */
export function syslogHeader(facility: number, messageId: string): string {
  const own = hostname().replace(/[^!-~]/g, "") || "-";
  return `${priorityOf(facility)}1 ${new Date().toISOString()} ${own} ${APP_NAME} ${process.pid} ${messageId} - `;
}

/** Frames messages for TCP and TLS. */
export const octetCounted = (messages: readonly string[]): string =>
  messages.map((one) => `${Buffer.byteLength(one)} ${one}`).join("");

const prefixed = (header: string, lines: Buffer): string[] =>
  lines
    .toString()
    .slice(0, -1)
    .split("\n")
    .map((line) => header + line);

type Server = { readonly host: string; readonly port: number };

function tcpWriter(server: Server, messagesOf: (lines: Buffer) => string[]): LineWriter {
  let socket: Socket | undefined;
  /**
   * Resolves when `done` is called. A failure closes the connection, so a partial message is never
   * continued.
   */
  const withTimeout = (of: Socket, begin: (done: (cause?: Error | null) => void) => void) =>
    new Promise<void>((resolve, reject) => {
      const done = (cause?: Error | null): void => {
        clearTimeout(timer);
        of.off("error", done);
        if (cause) of.destroy();
        if (cause) reject(cause);
        else resolve();
      };
      const timer = setTimeout(
        () => done(new Error("the syslog server does not respond")),
        STALL_MS,
      );
      of.once("error", done);
      begin(done);
    });
  return {
    open() {
      if (socket?.writable === true) return undefined;
      const made = connect({ ...server, keepAlive: true, keepAliveInitialDelay: STALL_MS });
      socket = made
        .on("error", () => made.destroy())
        .on("end", () => made.destroy())
        .resume();
      return withTimeout(made, (done) => made.once("connect", () => done()));
    },
    write(lines) {
      const frames = octetCounted(messagesOf(lines));
      return socket && withTimeout(socket, (done) => socket?.write(frames, done));
    },
    close: () => void socket?.destroy(),
  };
}

function udpWriter({ host, port }: Server, messagesOf: (lines: Buffer) => string[]): LineWriter {
  let socket: DatagramSocket | undefined;
  /** An ICMP error about an earlier message. */
  let refusal: Error | undefined;
  const close = (): void => {
    socket?.close();
    socket = undefined;
  };
  const open = async (): Promise<void> => {
    const before = refusal;
    refusal = undefined;
    close();
    if (before !== undefined) throw before;
    const { address, family } = await lookup(host);
    const made = createSocket(family === 6 ? "udp6" : "udp4");
    socket = made.on("error", (cause) => {
      refusal = cause;
    });
    made.connect(port, address);
    await once(made, "connect");
  };
  return {
    open: () => (socket === undefined || refusal !== undefined ? open() : undefined),
    async write(lines) {
      for (const message of messagesOf(lines)) {
        const cause = await new Promise<Error | null>((resolve) => socket?.send(message, resolve));
        if (!cause) continue;
        close();
        throw cause;
      }
    },
    close,
  };
}

const MESSAGE_AT = 128;
const MESSAGE_BYTES_MAX = 8_064;
let memory: Arena | undefined;

/**
 * Addresses each message by path, because the daemon recreates its socket on restart. journald
 * parses only the BSD format (RFC 3164).
 */
function localWriter(path: string, priority: string): LineWriter {
  const [libc, errno] = [openLibc(), errnoReader()];
  memory ??= mapArena(MESSAGE_AT + MESSAGE_BYTES_MAX);
  const { base, buffer } = memory;
  const bytes = Buffer.from(buffer);
  const send = (fd: number, message: string): number => {
    bytes.fill(0, 0, MESSAGE_AT).writeUInt16LE(AF_UNIX);
    const addressBytes = 2 + bytes.write(path, 2, 107);
    const length = bytes.write(message, MESSAGE_AT);
    return libc.sendto(fd, base + MESSAGE_AT, length, 0, base, addressBytes) < 0 ? errno() : 0;
  };
  return {
    async write(lines) {
      const fd = libc.socket(AF_UNIX, SOCK_DGRAM | SOCK_FLAGS, 0);
      const now = new Date();
      const local = new Date(now.getTime() - now.getTimezoneOffset() * 60_000);
      const header = `${priority}${formatTime("%b %e %T", local)} ${APP_NAME}[${process.pid}]: `;
      const backoff = new Backoff({ baseMs: 1, maxMs: STALL_MS });
      try {
        for (const message of prefixed(header, lines)) {
          let failure = send(fd, message);
          for (backoff.reset(); failure === EAGAIN; failure = send(fd, message)) {
            const pauseMs = backoff.nextMs();
            if (pauseMs >= STALL_MS / 2) break;
            await new Promise((resolve) => setTimeout(resolve, pauseMs));
          }
          if (failure !== 0) throw new Error(`cannot send to ${path}: ${errnoName(failure)}`);
        }
      } finally {
        libc.close(fd);
      }
    },
  };
}
