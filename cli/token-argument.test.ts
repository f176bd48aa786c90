// Tests the removal of a join token from the command-line arguments.
import { expect, test } from "bun:test";
import { withoutToken } from "./token-argument.ts";

test("a token is found at any position in the arguments and replaced by `-`", () => {
  const cases: [words: string[], after: string[]][] = [
    [
      ["join", "im1.eyJzZXJ2ZXJzIjpb"],
      ["join", "-"],
    ],
    [
      ["join", "--run", "im1.eyJzZXJ2ZXJzIjpb\n"],
      ["join", "--run", "-"],
    ],
    [
      ["join", " im1.eyJzZXJ2ZXJzIjpb"],
      ["join", "-"],
    ],
    [
      ["check", "--token", "im1.eyJzZXJ2ZXJzIjpb"],
      ["check", "--token", "-"],
    ],
    [
      ["check", "--token=im1.eyJzZXJ2ZXJzIjpb", "-o", "json"],
      ["check", "--token=-", "-o", "json"],
    ],
  ];
  for (const [words, after] of cases)
    expect(withoutToken(words)).toEqual({ token: "im1.eyJzZXJ2ZXJzIjpb", args: after });
});

test("arguments without a token are unchanged", () => {
  for (const words of [[], ["join", "-"], ["apply", "-f", "im1.yaml.d/x"], ["get", "vs", "aim1.x"]])
    expect(withoutToken(words)).toBeUndefined();
});
