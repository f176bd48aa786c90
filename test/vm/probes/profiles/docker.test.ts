// Runs the probes with Debian's stock Docker and hand-written Workloads.
import { DOCKER } from "#test/vm/probes/docker.ts";
import { probe } from "#test/vm/probes/suite.ts";

probe(DOCKER);
