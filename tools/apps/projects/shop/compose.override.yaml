services:
  web:
    x-meshswarm:
      http: {host: shop.example.org, port: 8000, tls: self-signed}
