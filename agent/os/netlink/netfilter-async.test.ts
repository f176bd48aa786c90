import { expect, test } from "bun:test";
import { isSkipped, NEEDS_PRIVILEGES } from "../../../test/support/base/skip.ts";
import { encode, message, REQUEST, text, transaction } from "./netfilter.ts";
import { AsyncNetfilterSocket } from "./netfilter-async.ts";

const ENOENT = 2;
const INET = 1;
const DELETE_TABLE = (10 << 8) | 2;
/** Changes nothing: there is no such table. */
const REFUSED = transaction(
  message(DELETE_TABLE, REQUEST, INET, encode([1, text("ironmesh_of_no_agent")])),
);
const NOTHING = transaction();

// Others may not ask.
const testAsRoot = test.skipIf(isSkipped("netfilter requests", NEEDS_PRIVILEGES));

testAsRoot("tells what the kernel refuses", () => {
  const aside = new AsyncNetfilterSocket(900);
  expect([aside.send(REFUSED), aside.send(NOTHING)]).toEqual([ENOENT, 0]);
});

testAsRoot("an answer that came late is not taken for that to the next messages", async () => {
  const aside = new AsyncNetfilterSocket(0);
  const replies = new Set<number>();
  for (let i = 0; i < 20; i++) {
    aside.send(REFUSED);
    await Bun.sleep(5);
    replies.add(aside.send(NOTHING));
    await Bun.sleep(5);
  }
  expect(replies).not.toContain(ENOENT);
});
