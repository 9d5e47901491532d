"""A maintenance day: real databases go through planned work, with Bellwether and HAProxy side by side in front of them."""
