import { expect, test } from "bun:test";
import { withoutToken } from "./token-argument.ts";

test("a token is found wherever it stands among the words, and `-` takes its place", () => {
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

test("words without a token are left alone", () => {
  for (const words of [[], ["join", "-"], ["apply", "-f", "im1.yaml.d/x"], ["get", "vs", "aim1.x"]])
    expect(withoutToken(words)).toBeUndefined();
});
