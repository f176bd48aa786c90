// This program's release, and the releases that it works with (docs/reference/compatibility.md).
// A release cannot know later ones, so the newer side of a pair decides, and adapts.

/** The version of package.json. */
export const VERSION = "0.2.0";
/** The previous release. This one has no code for older ones, except migrations of stored data. */
export const PREVIOUS_VERSION = "0.1.0";
/** The characters that a peer may use for its version, which reaches logs and terminals. */
export const VERSION_TEXT = /^[\w.+-]{0,64}$/;
/** The HTTP header with the sender's version, on requests to a server and on its responses. 0.1.0 sends none. */
export const VERSION_FIELD = "ironmesh-version";

/**
 * Orders two versions by `MAJOR.MINOR`, because a patch changes no format. Text that is no version
 * counts as older than every release.
 */
export function compareReleases(a: string, b: string): number {
  const [majorA, minorA] = numbersIn(a);
  const [majorB, minorB] = numbersIn(b);
  return majorA - majorB || minorA - minorB;
}

function numbersIn(version: string): readonly [major: number, minor: number] {
  const [, major = 0, minor = 0] = /^(\d+)(?:\.(\d+))?/.exec(version) ?? [];
  return [Number(major), Number(minor)];
}

/** True for a program that this one cannot work with. A later release makes its own decision. */
export const isTooOld = (version: string): boolean =>
  compareReleases(version, PREVIOUS_VERSION) < 0;
