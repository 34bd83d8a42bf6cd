//! The group's machine in a model checker and with edited tables, and the machine of earlier releases in scripted conversations.

mod cluster;
mod conversations;
mod model;
mod one_way;
mod reconfiguration;
mod tables;
