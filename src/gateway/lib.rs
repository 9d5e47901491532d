//! The controller for Gateway API and Ingress.
