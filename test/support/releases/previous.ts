// The release that this one must work with. docs/development/releasing.md says when it changes.
import { findCommit } from "./git-builds.ts";

export const PREVIOUS = { version: "0.1.0", commit: "a9639ecadb572b795a2488108d63b0c234acecf5" };

/** The reason for tests that build the previous release. */
export const NEEDS_HISTORY =
  findCommit(PREVIOUS.commit) === undefined
    ? `needs the git history of release ${PREVIOUS.version} (git clone, or git fetch --unshallow)`
    : undefined;
