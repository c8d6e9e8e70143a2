//! Tests of the share group machines.
