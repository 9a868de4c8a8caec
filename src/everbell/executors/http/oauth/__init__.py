"""OAuth for callbacks, with client credentials (RFC 6749, section 4.4).

A *provider*, such as Keycloak, issues access tokens. ``provider`` requests one, ``lifetime`` knows
when it expires, ``tokens`` shares and renews tokens, and ``sender`` adds one to a callback.
``call`` reads whether the receiver has refused the token, and ``pauses`` limits how often a
refused token is replaced. Tokens stay in this node's memory.
"""
