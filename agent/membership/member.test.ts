import { expect, test } from "bun:test";
import { Member } from "./member.ts";

/** It never answered this member, so only thirds can confirm its death. */
function deadStranger(): Member {
  const member = new Member({ name: "vm-0", address: "10.0.0.1", port: 1 });
  member.known = { status: "dead", incarnation: 0, sinceMs: 0 };
  member.isUnreachable = true;
  return member;
}

test.each([0, 1])("asking only %d thirds lowers no member before an answer", (thirds) => {
  const member = deadStranger();
  member.askedBy(3);
  member.noteThird("vm-1", false);
  member.askedBy(thirds);
  expect(member.isDown).toBe(false);
  member.noteThird("vm-2", false);
  expect(member.isDown).toBe(true);
});

test("asking more thirds leaves a member lowered until one of them reaches it", () => {
  const member = deadStranger();
  member.askedBy(1);
  member.noteThird("vm-1", false);
  member.askedBy(3);
  member.noteThird("vm-1", false);
  expect(member.isDown).toBe(true);
  member.noteThird("vm-2", true);
  member.noteThird("vm-1", false);
  expect(member.isDown).toBe(false);
});
