//! Turns objects of Gateway API and Ingress into configuration, manifests and status.
