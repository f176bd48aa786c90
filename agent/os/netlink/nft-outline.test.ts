// Tests netlink dumps of nftables objects: errors, retries and incomplete replies.
import { expect, test } from "bun:test";
import { encode, message, text } from "./netfilter.ts";
import { dump } from "./nft-outline.ts";

const GET_CHAINS = (10 << 8) | 4;
const NEW_CHAIN = (10 << 8) | 3;
const INTERRUPTED = 0x10;
const [EPERM, ENOMEM, EBUSY] = [1, 12, 16];

const chain = (name: string, flags = 0): Buffer =>
  message(NEW_CHAIN, flags, 1, [...encode([1, text("own")]), ...encode([3, text(name)])]);
function withErrno(type: number, errno: number): Buffer {
  const one = message(type, 0, 0, []);
  one.writeInt32LE(-errno, 16);
  return one;
}
const refusal = (errno: number): Buffer => withErrno(2, errno);
const done = (errno = 0): Buffer => withErrno(3, errno);

/**
 * Runs a dump against a kernel that gives these replies in order, and then repeats the last one.
 */
function dumped(...replies: readonly (readonly Buffer[])[]) {
  let attempts = 0;
  const found = dump(
    GET_CHAINS,
    "own",
    () => replies[Math.min(attempts++, replies.length - 1)] ?? [],
  );
  const names = found?.map((one) => Buffer.from(one.get(3)?.subarray(0, -1) ?? []).toString());
  return { names, asked: attempts };
}

test("after an error, leftovers of an earlier dump are not mistaken for the reply", () => {
  const whole = [chain("new"), done()];
  for (const refused of [
    [refusal(EBUSY), chain("old"), done()],
    [chain("old"), refusal(EBUSY), done()],
    [refusal(EBUSY)],
  ])
    expect(dumped(refused, whole)).toEqual({ names: ["new"], asked: 2 });
});

test("a dump that always fails is tried five times and gives no outline", () => {
  expect(dumped([refusal(EPERM)])).toEqual({ names: undefined, asked: 5 });
});

test("an incomplete dump gives no outline, unlike an empty one", () => {
  for (const broken of [[], [chain("one"), chain("two")], [chain("one"), done(ENOMEM)]])
    expect(dumped(broken)).toEqual({ names: undefined, asked: 1 });
  expect(dumped([done()])).toEqual({ names: [], asked: 1 });
});

test("a dump that a transaction interrupted is retried", () => {
  const replies = [
    [chain("old", INTERRUPTED), done()],
    [chain("new"), done()],
  ];
  expect(dumped(...replies)).toEqual({ names: ["new"], asked: 2 });
});
