//! One server keeps its data through stops, kills and damage to its files.

mod crashes;
mod damage;
mod durability;
mod permissions;
mod preallocation;
mod restarts;
mod slow_disk;
