//! The Compose file, the `StatefulSet` and the Debian package. `packaging/deployments` runs the image and the systemd unit.

mod manifests;
mod package;
