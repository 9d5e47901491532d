apiVersion: v2
name: bellwether
description: Bellwether as a Deployment in front of the services of a namespace
version: 0.6.0
appVersion: 0.6.0
