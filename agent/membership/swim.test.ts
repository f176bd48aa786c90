// Tests one member's own error handling. The tests folder has whole pools.
import { expect, mock, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { decodePacket, encodePacket } from "./codec.ts";
import { Keyring } from "./keyring.ts";
import { Roster } from "./roster.ts";
import { Swim } from "./swim.ts";

function startMember() {
  const clock = new VirtualClock();
  const random = new SeededRandom(1);
  const randomBytes = (length: number) => Uint8Array.from({ length }, () => random.int32());
  const same = (bytes: Uint8Array): Uint8Array => bytes;
  const exchange = mock((_respond: (bytes: Uint8Array) => void) => {});
  const [open, error] = [mock(same), mock()];
  const swim: Swim = new Swim(
    { name: "a" },
    {
      clock,
      timers: clock,
      random,
      randomBytes,
      log: { ...SILENT_LOG, error },
      keyring: Object.assign(new Keyring([], randomBytes), { seal: same, open }),
      net: {
        send(_, bytes) {
          const ping = decodePacket(bytes)?.message;
          if (ping?.is !== "ping") return;
          const wallSeconds = Math.floor(clock.wallMs() / 1_000);
          const message = {
            nonce: ping.nonce,
            is: "ack",
            from: "b",
            isLeaving: false,
            wallSeconds,
          } as const;
          clock.after(1, () => swim.receive(encodePacket({ message, claims: [] })));
        },
        request: (_to, bytes, respond) => {
          if (decodePacket(bytes)?.message.is === "exchange") exchange(respond);
        },
      },
      onChange() {},
      onOwnClock() {},
    },
  );
  swim.setMembers(Roster.of(["a", "b"].map((name) => ({ name, address: "10.0.0.1", port: 1 }))));
  swim.start();
  return { clock, exchange, open, error };
}

function fail(): never {
  throw new Error("injected");
}

test("state exchanges continue after an exception in a request", () => {
  const { clock, exchange, error } = startMember();
  exchange.mockImplementationOnce(fail);
  clock.pass(5_000);
  expect(exchange).toHaveBeenCalledTimes(2);
  expect(error).toHaveBeenCalledTimes(1);
});

test("state exchanges continue after an exception in a response", () => {
  const { clock, exchange, open } = startMember();
  clock.pass(1_000);
  open.mockImplementationOnce(fail);
  expect(() => exchange.mock.calls[0]?.[0](new Uint8Array(1))).toThrow("injected");
  clock.pass(5_000);
  expect(exchange).toHaveBeenCalledTimes(2);
});
