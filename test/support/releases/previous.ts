// The release that this one must work with. docs/development/releasing.md says when it changes.
import { PREVIOUS_VERSION } from "#agent/base/release.ts";
import { findCommit } from "./git-builds.ts";

export const PREVIOUS = {
  version: PREVIOUS_VERSION,
  commit: "a9639ecadb572b795a2488108d63b0c234acecf5",
};

/** The reason for tests that build the previous release. */
export const NEEDS_HISTORY =
  findCommit(PREVIOUS.commit) === undefined
    ? `needs the git history of release ${PREVIOUS.version} (git clone, or git fetch --unshallow)`
    : undefined;
