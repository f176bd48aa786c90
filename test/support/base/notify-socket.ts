// The service manager's end of NOTIFY_SOCKET.
import { expect } from "bun:test";
import { mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { AF_UNIX, MSG_DONTWAIT, openLibc, SOCK_DGRAM } from "#agent/os/sys/libc.ts";

/**
 * Opens the service manager's end through libc, because the runtime has no Unix datagram sockets.
 * Messages queue in the kernel until they are read.
 */
export function openNotifySocket(address: string) {
  const libc = { ...openLibc(), ...openLibrary("libc.so.6", { recvmsg: "i32 i32 at i32" }) };
  const { base, bytes, words } = mapArena(16_384);
  const path = Buffer.from(address);
  if (address.startsWith("@")) path[0] = 0;
  bytes.set([AF_UNIX, 0, ...path]);
  const socket = libc.socket(AF_UNIX, SOCK_DGRAM, 0);
  expect(libc.bind(socket, base, 2 + path.length)).toBe(0);
  return {
    /** Reads the next message, if any. `fd` is -1 if no descriptor came with it. */
    next(): { text: string; fd: number } | undefined {
      words.set([base + 8_192, 0, 4_096, 0], 512 >> 2);
      words.set([0, 0, 0, 0, base + 512, 0, 1, 0, base + 1_024, 0, 256, 0, 0, 0], 256 >> 2);
      const count = libc.recvmsg(socket, base + 256, MSG_DONTWAIT);
      if (count < 0) return undefined;
      const hasControl = (words[(256 + 40) >> 2] as number) > 0;
      const text = Buffer.from(bytes.slice(8_192, 8_192 + count)).toString();
      return { text, fd: hasControl ? (words[(1_024 + 16) >> 2] as number) : -1 };
    },
    end: () => void libc.close(socket),
  };
}
