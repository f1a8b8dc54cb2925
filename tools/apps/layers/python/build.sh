# The tool of the official image that health checks use. Python itself is a further layer.
apt_install wget
